//! Identifies the chat that a request belongs to.

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::{Scan, Step, Walk};

impl Scan<'_> {
    /// A hash that all requests of a chat have in common: that of the texts in the user's first message. Members beside
    /// the texts, such as `cache_control`, do not count, since they move as the chat goes on. A request without
    /// messages is a chat of its own.
    pub fn chat(&self, body: &[u8]) -> u64 {
        let mut walk = Walk::new(self.prompt[2], 1);
        let mut chat = 0;
        // This stops at the user's first message, or at anything that is no message.
        let _ = walk.items(b']', "a message", |walk| {
            let mut is_users = false;
            let mut texts = 0;
            walk.members(|walk, name| {
                match &*name {
                    "role" => is_users = walk.value()? == b"\"user\"",
                    "content" => texts = walk.texts()?,
                    _ => _ = walk.value()?,
                }
                Ok(())
            })?;
            if !is_users {
                return Ok(());
            }
            chat = texts;
            Err("no more")
        });
        if chat == 0 { xxh3_64(body) } else { chat }
    }
}

impl Walk<'_> {
    /// Steps over the content of a message, and returns a hash of its texts.
    fn texts(&mut self) -> Step<u64> {
        if self.peek() != Some(b'[') {
            return self.value().map(|text| xxh3_64_with_seed(text, 0));
        }
        let mut texts = 0;
        self.at += 1;
        self.items(b']', "a part", |walk| {
            walk.members(|walk, name| {
                let value = walk.value()?;
                if name == "text" {
                    texts = xxh3_64_with_seed(value, texts);
                }
                Ok(())
            })?;
            Ok(())
        })?;
        Ok(texts)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chat(messages: &str) -> u64 {
        let body = format!(r#"{{"messages": {messages}, "model": "m"}}"#);
        Scan::parse(body.as_bytes()).unwrap().chat(body.as_bytes())
    }

    #[test]
    fn a_chat_is_the_same_as_it_goes_on() {
        let first = chat(r#"[{"role": "system", "content": "It is 7 am."}, {"role": "user", "content": "hello"}]"#);
        let later = r#"{"role": "assistant", "content": "hi"}, {"role": "user", "content": "and now?"}"#;
        let system = r#"{"role": "system", "content": "It is 8 am."}"#;
        assert_eq!(chat(&format!(r#"[{system}, {{"content": "hello", "role": "user"}}, {later}]"#)), first);
        let marked = r#"{"type": "text", "text": "hello", "cache_control": {"type": "ephemeral"}}"#;
        assert_eq!(chat(&format!(r#"[{{"role": "user", "content": [{marked}]}}]"#)), first);
        assert_ne!(chat(r#"[{"role": "user", "content": "good morning"}]"#), first);
    }

    #[test]
    fn what_has_no_messages_is_a_chat_of_its_own() {
        for other in ["[1, 2]", "[]", r#""hello""#, "null", r#"[{"role": "user", "content": [{"type": "image"}]}]"#] {
            let body = format!(r#"{{"messages": {other}, "model": "m"}}"#);
            assert_eq!(chat(other), xxh3_64(body.as_bytes()), "{other}");
        }
    }
}
