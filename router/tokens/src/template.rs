//! Renders chat templates as Hugging Face's `apply_chat_template` does. `{% generation %}` has no effect, and the
//! tokenizer's special tokens (`bos_token`, `eos_token`, …) are variables.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error as _;

use minijinja::value::Serde;
use minijinja::{Environment, Error, Value, context};
use parking_lot::Mutex;
use serde_json::Value as Json;

use crate::content::ContentShape;
use crate::environment::{Raised, environment, plain};
use crate::markup::with_python_operators;
use crate::messages::conversation;
use crate::request::Chat;
use crate::{TokensError, integers, python};

/// The chat templates of one model.
#[derive(Debug)]
pub(crate) struct ChatTemplates {
    environment: Environment<'static>,
    wants: BTreeMap<String, Wants>,
    special_tokens: Value,
    /// Whether one of the templates refuses a system message after others.
    pub(crate) system_first: bool,
    /// Folder that the templates are from, for the log.
    folder: String,
    /// Lines at which a template failed. Each is logged only once.
    failed: Mutex<BTreeSet<Option<usize>>>,
}

/// Properties of a template.
#[derive(Clone, Copy, Debug)]
struct Wants {
    content: ContentShape,
    /// Whether it knows the role `developer`.
    developers: bool,
    /// Whether it is the template of gpt-oss. vLLM renders its prompts without a template, and includes the date.
    harmony: bool,
}

impl ChatTemplates {
    /// Name of the template for chats.
    const DEFAULT: &'static str = "default";
    /// Name of the template for chats with tools, if the model has one.
    const TOOL_USE: &'static str = "tool_use";

    /// The templates in a `tokenizer_config.json`.
    pub(crate) fn new(config: &Json, folder: String) -> Result<Self, TokensError> {
        let mut templates = Self {
            environment: environment(),
            wants: BTreeMap::new(),
            special_tokens: special_tokens(config).into(),
            system_first: false,
            folder,
            failed: Mutex::default(),
        };
        for (name, source) in sources(config)? {
            // Jinja supports no other line endings.
            let source = source.replace("\r\n", "\n").replace('\r', "\n");
            let developers = source.contains("'developer'") || source.contains("\"developer\"");
            let harmony = source.contains("<|start|>") && source.contains("<|channel|>");
            templates.system_first |= refuses_late_systems(&source);
            let source = without_generation_marks(&source);
            templates.wants.insert(name.clone(), Wants { content: ContentShape::of(&source), developers, harmony });
            templates
                .environment
                .add_template_owned(name, with_python_operators(source))
                .map_err(|error| TokensError::File { file: "chat_template", reason: format!("{error:#}") })?;
        }
        Ok(templates)
    }

    /// Renders a chat as the text that the engine encodes.
    pub(crate) fn render(&self, chat: &Chat) -> Result<String, TokensError> {
        let with_tools = chat.tools.is_some() && self.wants.contains_key(Self::TOOL_USE);
        let name = if with_tools { Self::TOOL_USE } else { Self::DEFAULT };
        let Wants { content, developers, harmony } = *self.wants.get(name).ok_or(TokensError::NoTemplate)?;
        if harmony {
            return Err(TokensError::Unsupported("engines render chats of this model without its template".to_owned()));
        }
        let base = context! {
            messages => Value::from(conversation(&chat.messages, content, developers)?),
            tools => Serde(&chat.tools),
            documents => chat.documents.clone(),
            add_generation_prompt => chat.add_generation_prompt,
        };
        let mut context = context! { ..base, ..Value::from(chat.variables.clone()), ..self.special_tokens.clone() };
        if chat.has_long_integers {
            context = integers::restored(&context);
        }
        let template = self.environment.get_template(name).map_err(|error| self.failure(&error))?;
        template.render(python::shown(context)).map_err(|error| self.failure(&error))
    }

    fn failure(&self, error: &Error) -> TokensError {
        let refuses = error.source().is_some_and(|source| source.is::<Raised>());
        if self.failed.lock().insert(error.line()) {
            let folder = &self.folder;
            let does = if refuses { "refuses" } else { "fails for" };
            tracing::warn!(
                "the chat template in {folder} {does} some chats, which are routed by load and earlier requests, not \
                 by cached blocks: {error:#}"
            );
        }
        match refuses {
            true => TokensError::Refused(error.detail().unwrap_or_default().to_owned()),
            false => TokensError::Unsupported(format!("its chat template fails: {error:#}")),
        }
    }
}

/// Whether a template refuses a system message after others. Like vLLM, this tries it out, with nothing but messages as
/// input. If so, vLLM puts all system texts of `/v1/messages` at the beginning.
fn refuses_late_systems(source: &str) -> bool {
    let message = |role: &str| context! { role, content => "t" };
    let messages = ["system", "user", "system", "user"].map(message);
    plain()
        .render_str(source, context! { messages => Value::from_iter(messages), add_generation_prompt => false })
        .is_err()
}

/// Templates by name. `chat_template` is a single template, or a list of named ones.
fn sources(config: &Json) -> Result<Vec<(String, String)>, TokensError> {
    let bad = || TokensError::File {
        file: "tokenizer_config.json",
        reason: "expected chat_template to be a text, or a list of objects with name and template".to_owned(),
    };
    let text = |entry: &Json, key: &str| entry.get(key).and_then(Json::as_str).map(str::to_owned).ok_or_else(bad);
    match config.get("chat_template") {
        None | Some(Json::Null) => Ok(Vec::new()),
        Some(Json::String(source)) => Ok(vec![(ChatTemplates::DEFAULT.to_owned(), source.clone())]),
        Some(Json::Array(entries)) => {
            entries.iter().map(|entry| Ok((text(entry, "name")?, text(entry, "template")?))).collect()
        }
        Some(_) => Err(bad()),
    }
}

/// Special tokens such as `bos_token`: each is a text, or an object with the text in `content`. The model's own may be
/// listed separately.
fn special_tokens(config: &Json) -> BTreeMap<String, Value> {
    let own = config.get("extra_special_tokens").and_then(Json::as_object);
    let entries = config.as_object().into_iter().chain(own).flatten().filter(|(name, _)| name.ends_with("_token"));
    let text = |value: &Json| value.as_str().or_else(|| value.get("content")?.as_str()).map(Value::from);
    entries.filter_map(|(name, value)| Some((name.clone(), text(value)?))).collect()
}

/// Replaces `{% generation %}`, which marks what an assistant wrote for training, with a block that is always rendered.
fn without_generation_marks(source: &str) -> String {
    let mut rewritten = source.to_owned();
    for (mark, block) in [("generation", "if true"), ("endgeneration", "endif")] {
        for (open, close) in [("{%", "%}"), ("{%-", "%}"), ("{%", "-%}"), ("{%-", "-%}")] {
            rewritten = rewritten.replace(&format!("{open} {mark} {close}"), &format!("{open} {block} {close}"));
        }
    }
    rewritten
}
