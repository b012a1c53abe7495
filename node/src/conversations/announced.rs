//! Requests that engines have announced, until both their response has ended and a router has said what they were about.

use std::collections::VecDeque;
use std::time::Duration;

use lru::LruCache;
use tokio::time::Instant;
use weft_attach::BLOCKS_PER_MESSAGE_MAX;
use weft_types::{BlockHash, Conversation, EnginePrompt, RequestTag};

/// Most memory: for 50 million tokens, several times what the engines of a host run at once. Then the oldest are dropped.
pub(super) const BYTES_MAX: usize = 32 << 20;
/// How long a request that has ended waits for its router. One that has tokenised the prompt itself says nothing.
const ENDED_FOR: Duration = Duration::from_secs(5);

/// The requests, by their tags.
#[derive(Debug)]
pub(super) struct Announced {
    requests: LruCache<RequestTag, Request>,
    ended: VecDeque<(Instant, RequestTag)>,
    bytes: usize,
}

impl Default for Announced {
    fn default() -> Self {
        Self { requests: LruCache::unbounded(), ended: VecDeque::new(), bytes: 0 }
    }
}

#[derive(Debug)]
struct Request {
    prompt: EnginePrompt,
    response: Option<Vec<BlockHash>>,
    conversation: Option<Conversation>,
}

impl Request {
    fn bytes(&self) -> usize {
        let blocks = self.prompt.blocks.len() + self.response.as_ref().map_or(0, Vec::len);
        2 * size_of::<Self>() + blocks * BlockHash::LEN + self.conversation.as_ref().map_or(0, Conversation::memory)
    }
}

impl Announced {
    pub(super) fn prompt(&self, tag: RequestTag) -> Option<&EnginePrompt> {
        Some(&self.requests.peek(&tag)?.prompt)
    }

    /// The first announcement of a tag counts: afterwards, its client may get to know it.
    pub(super) fn add_prompt(&mut self, now: Instant, tag: RequestTag, prompt: EnginePrompt) {
        while let Some((_, old)) = self.ended.pop_front_if(|(at, _)| now - *at > ENDED_FOR) {
            self.take(old);
        }
        if !self.requests.contains(&tag) {
            self.put(tag, Request { prompt, response: None, conversation: None });
        }
    }

    /// Returns the conversation if it is complete now.
    pub(super) fn add_response(
        &mut self,
        now: Instant,
        tag: RequestTag,
        blocks: Vec<BlockHash>,
    ) -> Option<Conversation> {
        let mut request = self.take(tag)?;
        if request.response.is_none() {
            request.response = Some(blocks);
            self.ended.push_back((now, tag));
        }
        self.put(tag, request)
    }

    /// Returns the conversation, with its blocks, if it is complete now.
    pub(super) fn add_conversation(&mut self, tag: RequestTag, conversation: Conversation) -> Option<Conversation> {
        let request = self.take(tag)?;
        self.put(tag, Request { conversation: Some(conversation), ..request })
    }

    fn take(&mut self, tag: RequestTag) -> Option<Request> {
        let request = self.requests.pop(&tag)?;
        self.bytes -= request.bytes();
        Some(request)
    }

    /// Keeps a request, or returns its conversation if nothing is missing.
    fn put(&mut self, tag: RequestTag, request: Request) -> Option<Conversation> {
        if let Request { prompt, response: Some(response), conversation: Some(conversation), .. } = request {
            let blocks = prompt.blocks.into_iter().chain(response).take(BLOCKS_PER_MESSAGE_MAX).collect();
            return Some(Conversation { blocks, ..conversation });
        }
        self.bytes += request.bytes();
        self.requests.put(tag, request);
        while self.bytes > BYTES_MAX {
            self.bytes -= self.requests.pop_lru()?.1.bytes();
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn prompt(byte: u8, blocks: usize) -> EnginePrompt {
        EnginePrompt { tokens: 1, is_stored: true, blocks: vec![BlockHash::from_bytes([byte; 32]); blocks] }
    }

    fn tag(number: u8) -> RequestTag {
        RequestTag([number; 16])
    }

    #[test]
    fn a_conversation_is_complete_with_its_response_in_either_order() {
        let now = Instant::now();
        let mut announced = Announced::default();
        for number in [1, 2] {
            announced.add_prompt(now, tag(number), prompt(1, 2));
        }
        let response = || prompt(2, 1).blocks;
        assert_eq!(announced.add_response(now, tag(1), response()), None);
        assert_eq!(announced.add_conversation(tag(2), Conversation::default()), None);
        let first = announced.add_conversation(tag(1), Conversation::default());
        assert_eq!(first, announced.add_response(now, tag(2), response()));
        assert_eq!(first.unwrap().blocks, [prompt(1, 2).blocks, response()].concat());
        assert_eq!((announced.bytes, announced.add_conversation(tag(3), Conversation::default())), (0, None));
    }

    #[test]
    fn who_learns_a_tag_cannot_announce_other_blocks_under_it() {
        let mut announced = Announced::default();
        for byte in [1, 2] {
            announced.add_prompt(Instant::now(), tag(1), prompt(byte, 1));
        }
        assert_eq!(announced.prompt(tag(1)), Some(&prompt(1, 1)));
    }

    #[test]
    fn requests_that_have_ended_go_soon_and_the_oldest_when_there_is_no_room() {
        let now = Instant::now();
        let mut announced = Announced::default();
        for number in [0, 1] {
            announced.add_prompt(now, tag(number), prompt(1, 1));
        }
        announced.add_response(now, tag(1), Vec::new());
        announced.add_prompt(now + 2 * ENDED_FOR, tag(2), prompt(1, 1));
        assert_eq!([0, 1, 2].map(|number| announced.prompt(tag(number)).is_some()), [true, false, true]);
        for number in 3..100 {
            announced.add_prompt(now, tag(number), prompt(1, BLOCKS_PER_MESSAGE_MAX));
        }
        assert!(
            announced.bytes <= BYTES_MAX && announced.prompt(tag(0)).is_none() && announced.prompt(tag(99)).is_some()
        );
    }
}
