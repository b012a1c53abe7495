//! Errors of reading a model folder or tokenising a request.

use std::path::PathBuf;

use weft_service::panics::Panicked;

/// Why a model folder could not be read, or a request not be tokenised.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TokensError {
    /// A file of the model folder cannot be read.
    #[error("cannot read {path}: {expected}")]
    Read {
        /// The file.
        path: PathBuf,
        /// What the folder should contain, and how to get it.
        expected: &'static str,
        /// The I/O error.
        #[source]
        source: std::io::Error,
    },
    /// A file of the model folder has invalid content.
    #[error("{file} is not usable: {reason}")]
    File {
        /// File name in the model folder.
        file: &'static str,
        /// The parser's message.
        reason: String,
    },
    /// A library has panicked at a file of the model folder.
    #[error("tokenizer.json or the chat template is damaged, so get it again: {0}")]
    Damaged(Panicked),
    /// A chat request for a model without a chat template.
    #[error("the model has no chat template: use /v1/completions, or add chat_template.jinja to its folder")]
    NoTemplate,
    /// The prompt has a token id that the tokenizer does not produce.
    #[error("unknown token id {id}: expected 0 to {last}")]
    UnknownToken {
        /// The highest id of the prompt.
        id: u32,
        /// The highest id of the tokenizer.
        last: u32,
    },
    /// The request is invalid, as far as is known here.
    #[error("{0}")]
    Request(String),
    /// The model's chat template refuses the messages. An engine may use another template.
    #[error("the model's chat template refuses these messages: {0}")]
    Refused(String),
    /// The request is valid, but only the engine can determine its tokens.
    #[error("only the engine can tokenise this request: {0}")]
    Unsupported(String),
    /// The tokenizer itself failed.
    #[error("tokenizer failed: {0}")]
    Tokenizer(String),
}

impl TokensError {
    /// Whether the request itself is at fault, so that engines probably refuse it.
    #[must_use]
    pub fn is_bad_request(&self) -> bool {
        matches!(self, Self::Request(_) | Self::UnknownToken { .. })
    }
}
