//! The fields of a model's configuration, with errors that name them.

use anyhow::Context;
use serde_json::{Map, Value};

/// A JSON object. Fields that are null count as missing.
#[derive(Clone, Copy)]
pub(super) struct Fields<'a>(&'a Map<String, Value>);

impl<'a> Fields<'a> {
    pub(super) fn new(json: &'a Value) -> Option<Self> {
        json.as_object().map(Self)
    }

    pub(super) fn names(self) -> impl Iterator<Item = &'a String> {
        self.0.keys().filter(move |name| self.get(name).is_some())
    }

    pub(super) fn get(self, name: &str) -> Option<&'a Value> {
        self.0.get(name).filter(|value| !value.is_null())
    }

    pub(super) fn object(self, name: &str) -> Option<Self> {
        Self::new(self.get(name)?)
    }

    pub(super) fn text(self, name: &str) -> Option<&'a str> {
        self.get(name)?.as_str()
    }

    pub(super) fn flag(self, name: &str) -> Option<bool> {
        self.get(name)?.as_bool()
    }

    /// Whether the model is of this type, or is its language model.
    pub(super) fn is(self, model_type: &str) -> bool {
        self.text("model_type").is_some_and(|own| own.trim_end_matches("_text") == model_type)
    }

    pub(super) fn list(self, name: &str) -> anyhow::Result<Option<&'a Vec<Value>>> {
        self.get(name).map(|value| value.as_array().with_context(|| format!("`{name}` is not a list"))).transpose()
    }

    /// The first of these fields that is there, unless it is 0.
    pub(super) fn optional(self, names: &[&str]) -> anyhow::Result<Option<f64>> {
        let Some((name, value)) = names.iter().find_map(|name| Some((name, self.get(name)?))) else { return Ok(None) };
        let number = value.as_f64().filter(|number| f64::from(*number as u32) == *number);
        let number =
            number.with_context(|| format!("`{name}` is {:.40}: expected a whole number", value.to_string()))?;
        Ok((number > 0.0).then_some(number))
    }

    /// The first of these fields that is there.
    pub(super) fn number(self, names: &[&str]) -> anyhow::Result<f64> {
        self.optional(names)?.with_context(|| format!("`{}` is missing, or 0", names.join("` or `")))
    }
}
