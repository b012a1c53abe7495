//! Reads and changes the fields of an object. Manifests may have anything anywhere, so no change presumes a type.

use serde_json::{Value, json};

use super::Obstacle;

/// The items of a list; none of anything else.
pub(crate) fn items(list: &Value) -> &[Value] {
    list.as_array().map(Vec::as_slice).unwrap_or_default()
}

/// A text; empty for anything else.
pub(crate) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// The field at a path such as `spec.volumes`. What is missing on the way is created.
pub(super) fn field<'v>(mut value: &'v mut Value, path: &str) -> Result<&'v mut Value, Obstacle> {
    for name in path.split('.') {
        if value.is_null() {
            *value = json!({});
        }
        let map = value.as_object_mut().ok_or_else(|| Obstacle::Malformed(path.to_owned()))?;
        value = map.entry(name).or_insert(Value::Null);
    }
    Ok(value)
}

/// The same for a list.
pub(super) fn list<'v>(value: &'v mut Value, path: &str) -> Result<&'v mut Vec<Value>, Obstacle> {
    let list = field(value, path)?;
    if list.is_null() {
        *list = json!([]);
    }
    list.as_array_mut().ok_or_else(|| Obstacle::Malformed(path.to_owned()))
}

/// Puts an item in the place of the one with its name, or at the end.
pub(super) fn put(list: &mut Vec<Value>, item: Value) {
    match list.iter_mut().find(|other| other["name"] == item["name"]) {
        Some(other) => *other = item,
        None => list.push(item),
    }
}
