//! Tokenizer and chat template of a model.

use std::borrow::Cow;
use std::path::Path;
use std::str::FromStr;

use serde_json::Value as Json;
use tokenizers::Tokenizer;
use weft_service::panics::contained;

use crate::TokensError;
use crate::cache::SegmentCache;
use crate::encoder::Encoder;
use crate::exceptions::Exception;
use crate::folder::Folder;
use crate::request::{Chat, CompletionBody, Prompt, TokensBody};
use crate::segments::Segments;
use crate::special::SpecialTokens;
use crate::template::ChatTemplates;
use crate::transformers::{adapt, by_class};

/// Tokenizer and chat template of a model. Only its cache changes after loading; share it behind an `Arc`.
#[derive(Debug)]
pub struct ModelFiles {
    encoder: Encoder,
    templates: ChatTemplates,
    segments: Segments,
    special_tokens: SpecialTokens,
    cache: SegmentCache,
    /// Reason why engines do not use these files, if they do not.
    exception: Option<&'static Exception>,
    vocabulary: u32,
    tokenizer_digest: String,
    template_digest: String,
}

impl ModelFiles {
    /// Limit on the bytes of text and tokens in the cache of one model.
    ///
    /// 64 MiB hold about 8 million tokens with their text: a thousand chats of 8,000 tokens each.
    pub const CACHE_BYTES_MAX: usize = 64 << 20;

    /// Reads `tokenizer.json`, `tokenizer_config.json`, `config.json`, and templates in separate files. All but the
    /// first may be missing. Without a template, the model does not support chat requests.
    ///
    /// # Errors
    /// If a file cannot be read, or has invalid content.
    pub fn load(folder: &Path) -> Result<Self, TokensError> {
        // Models come from third parties. Files that meet a bug in a library must not end the process at every start.
        let files = contained(|| Self::new(&Folder::read(folder)?)).map_err(TokensError::Damaged)??;
        if let Some(exception) = files.exception {
            exception.warn(folder);
        }
        Ok(files)
    }

    /// Builds the files from the texts of `tokenizer.json` and `tokenizer_config.json`.
    ///
    /// # Errors
    /// If one of the texts has invalid content.
    pub fn from_parts(tokenizer_json: &str, tokenizer_config_json: &str) -> Result<Self, TokensError> {
        Self::new(&Folder::of(tokenizer_json, tokenizer_config_json)?)
    }

    fn new(folder: &Folder) -> Result<Self, TokensError> {
        let Folder { path, tokenizer: json, config, model, exception } = folder;
        let unusable = |reason: String| TokensError::File { file: "tokenizer.json", reason };
        let mut tokenizer = Tokenizer::from_str(json).map_err(|error| unusable(error.to_string()))?;
        // The length of prompts is limited by the engine's context, not by a setting from the tokenizer's training.
        tokenizer.with_padding(None);
        tokenizer.with_truncation(None).map_err(|error| unusable(error.to_string()))?;
        let made = by_class(&tokenizer, config, model);
        let exception = exception.or(made.as_ref().err().copied());
        let is_adapted =
            adapt(&mut tokenizer, made.unwrap_or_default(), config).map_err(|error| unusable(error.to_string()))?;
        let adapted = match is_adapted {
            true => Cow::Owned(serde_json::to_string(&tokenizer).map_err(|error| unusable(error.to_string()))?),
            false => Cow::Borrowed(json.as_str()),
        };
        let drops_text = || unusable("its post_processor removes or repeats the text".to_owned());
        let vocabulary = tokenizer.get_vocab(true).into_values().max().map_or(0, |id| id.saturating_add(1));
        Ok(Self {
            templates: ChatTemplates::new(config, path.clone())?,
            segments: Segments::of(&tokenizer),
            special_tokens: SpecialTokens::of(&tokenizer).ok_or_else(drops_text)?,
            cache: SegmentCache::new(Self::CACHE_BYTES_MAX),
            exception,
            vocabulary,
            tokenizer_digest: blake3::hash(json.as_bytes()).to_hex().to_string(),
            template_digest: template_digest(config),
            encoder: Encoder::new(&adapted, tokenizer),
        })
    }

    /// Converts a text to token ids. Added tokens in the text (`<|im_end|>`) are recognised, but none are added around
    /// it.
    ///
    /// # Errors
    /// If the tokenizer fails.
    pub fn encode(&self, text: &str) -> Result<Vec<u32>, TokensError> {
        let mut tokens = Vec::with_capacity(text.len() / 4);
        for segment in self.segments.split(text) {
            tokens.extend_from_slice(&self.cache.get_or_encode(segment, |segment| self.encode_whole(segment))?);
        }
        Ok(tokens)
    }

    /// Whether texts are encoded at tens of megabytes per second. Otherwise it is 3 MB/s or less.
    #[must_use]
    pub fn is_fast(&self) -> bool {
        matches!(self.encoder, Encoder::Fast(_))
    }

    /// Converts token ids to a text, including special tokens.
    ///
    /// # Errors
    /// If the tokenizer fails.
    pub fn decode(&self, tokens: &[u32]) -> Result<String, TokensError> {
        self.encoder.decode(tokens)
    }

    /// One more than the highest id.
    #[must_use]
    pub fn vocabulary(&self) -> u32 {
        self.vocabulary
    }

    /// Tokens of a `/v1/completions` request, given its whole body. `prompt` is a text, or an array of token ids. In
    /// SGLang's `/generate`, these are `text` and `input_ids`.
    ///
    /// # Errors
    /// [`TokensError::Request`] for a body that engines refuse, for example one without a prompt or with token ids
    /// outside the tokenizer's vocabulary; [`TokensError::Unsupported`] for several prompts in one request.
    pub fn completion_prompt(&self, body: &[u8]) -> Result<Vec<u32>, TokensError> {
        let body = CompletionBody::parse(body)?;
        let prompt = body.prompt.or(body.input_ids).or(body.text);
        let prompt = prompt.ok_or_else(|| TokensError::Request("completion request: it has no 'prompt'".to_owned()))?;
        if let (Some(exception), Prompt::Text(_)) = (self.exception.filter(|exception| exception.all_prompts), &prompt)
        {
            return Err(exception.refusal());
        }
        match prompt {
            Prompt::Text(text) => self.encode_prompt(&text, body.add_special_tokens),
            Prompt::Tokens(tokens) => {
                self.check(tokens.iter().copied().max().unwrap_or(0))?;
                Ok(tokens)
            }
            Prompt::Batch(highest) => {
                self.check(highest)?;
                Err(TokensError::Unsupported(
                    "prompt is a batch: send one text or one array of token ids per request".to_owned(),
                ))
            }
        }
    }

    /// Tokens of a request to vLLM's `/inference/v1/generate`, given its whole body, which has them as `token_ids`.
    ///
    /// # Errors
    /// As [`ModelFiles::completion_prompt`]; [`TokensError::Unsupported`] for a prompt with images, audio or video.
    pub fn tokens_prompt(&self, body: &[u8]) -> Result<Vec<u32>, TokensError> {
        let tokens = TokensBody::parse(body)?;
        self.check(tokens.iter().copied().max().unwrap_or(0))?;
        Ok(tokens)
    }

    /// Tokens of a `/v1/chat/completions` request, given its whole body: the messages are rendered with the generation
    /// prompt, then encoded.
    ///
    /// # Errors
    /// [`TokensError::Request`] for messages that no engine accepts; [`TokensError::Refused`] for messages that the
    /// template refuses; [`TokensError::Unsupported`] for content that only the engine can tokenise, such as images;
    /// [`TokensError::NoTemplate`] if the model has no chat template.
    pub fn chat_prompt(&self, body: &[u8]) -> Result<Vec<u32>, TokensError> {
        self.prompt(&Chat::read(body, Chat::of_chat)?)
    }

    /// Tokens of a request to `/v1/messages`, Anthropic's API.
    ///
    /// # Errors
    /// As [`ModelFiles::chat_prompt`].
    pub fn messages_prompt(&self, body: &[u8]) -> Result<Vec<u32>, TokensError> {
        self.prompt(&Chat::read(body, |body| Chat::of_messages(body, self.templates.system_first))?)
    }

    /// Tokens of a `/v1/responses` request.
    ///
    /// # Errors
    /// As for [`ModelFiles::chat_prompt`]. Requests that continue an earlier response are unsupported.
    pub fn responses_prompt(&self, body: &[u8]) -> Result<Vec<u32>, TokensError> {
        self.prompt(&Chat::read(body, Chat::of_responses)?)
    }

    fn prompt(&self, chat: &Chat) -> Result<Vec<u32>, TokensError> {
        if let Some(exception) = self.exception {
            return Err(exception.refusal());
        }
        let text = self.templates.render(chat)?;
        self.encode_prompt(&text, chat.add_special_tokens)
    }

    /// Like [`ModelFiles::encode`]; with `add_special_tokens`, those that the tokenizer adds to a text are included.
    fn encode_prompt(&self, text: &str, add_special_tokens: bool) -> Result<Vec<u32>, TokensError> {
        let tokens = self.encode(text)?;
        Ok(if add_special_tokens { self.special_tokens.around(&tokens) } else { tokens })
    }

    /// BLAKE3 hash of `tokenizer.json`, in hex.
    #[must_use]
    pub fn tokenizer_digest(&self) -> &str {
        &self.tokenizer_digest
    }

    /// BLAKE3 hash of the chat template, in hex. Empty if there is none.
    #[must_use]
    pub fn template_digest(&self) -> &str {
        &self.template_digest
    }

    /// All token ids that can be decoded on their own, with their texts.
    pub(crate) fn pieces(&self) -> impl Iterator<Item = (u32, String)> {
        (0..self.vocabulary).filter_map(|id| Some((id, self.decode(&[id]).ok()?)))
    }

    /// Encodes a text in one piece, without the cache.
    pub(crate) fn encode_whole(&self, text: &str) -> Result<Vec<u32>, TokensError> {
        self.encoder.encode(text)
    }

    /// Checks that the highest token id is in the tokenizer's vocabulary. SGLang 0.5.23 crashes on an id that its model
    /// does not have, and so does the engine that is tried next. Ids that a model has beyond its tokenizer's are
    /// padding without a meaning.
    fn check(&self, highest: u32) -> Result<(), TokensError> {
        match self.vocabulary.saturating_sub(1) {
            last if highest > last => Err(TokensError::UnknownToken { id: highest, last }),
            _ => Ok(()),
        }
    }
}

/// Hash of the template's text, or of the JSON of all templates if there are several.
fn template_digest(config: &Json) -> String {
    let text = match &config["chat_template"] {
        Json::Null => return String::new(),
        Json::String(source) => source.clone(),
        several => several.to_string(),
    };
    blake3::hash(text.as_bytes()).to_hex().to_string()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    const TOKENIZER: &str = include_str!("../../../weft/assets/sim-8b/tokenizer.json");
    const CONFIG: &str = include_str!("../../../weft/assets/sim-8b/tokenizer_config.json");
    const CHAT: [(&str, &str); 3] = [("user", "Why?"), ("assistant", "Because."), ("user", "Since when?")];

    type Read = fn(&ModelFiles, &[u8]) -> Result<Vec<u32>, TokensError>;

    /// Every API has its own way to the encoder. All that is encoded for a prompt is in the cache afterwards.
    #[test]
    fn of_a_growing_chat_only_the_new_messages_are_encoded() {
        let message = |(role, content): &(&str, &str)| json!({"role": role, "content": content});
        let rendered = |chat: &[(&str, &str)]| {
            let messages = chat.iter().map(|(role, content)| format!("<|im_start|>{role}\n{content}<|im_end|>\n"));
            messages.collect::<String>() + "<|im_start|>assistant\n"
        };
        let paths: [(&str, Read); 4] = [
            ("messages", ModelFiles::chat_prompt),
            ("messages", ModelFiles::messages_prompt),
            ("input", ModelFiles::responses_prompt),
            ("prompt", ModelFiles::completion_prompt),
        ];
        for (member, read) in paths {
            let files = ModelFiles::from_parts(TOKENIZER, CONFIG).unwrap();
            let encoded = |chat: &[(&str, &str)]| {
                let value = if member == "prompt" { json!(rendered(chat)) } else { chat.iter().map(message).collect() };
                let tokens = read(&files, json!({member: value}).to_string().as_bytes()).unwrap();
                assert_eq!(files.decode(&tokens).unwrap(), rendered(chat), "{member}");
                files.cache.texts()
            };
            let before = encoded(&CHAT[..1]);
            let new: Vec<_> = encoded(&CHAT).difference(&before).cloned().collect();
            assert_eq!(new, ["<|im_start|>assistant\nBecause.", "<|im_start|>user\nSince when?"], "{member}");
        }
    }
}
