//! Joins what engines announce of their requests with what routers say of them, and keeps the result for all routers
//! (docs/adr/0049). Nothing of it is stored: after a restart of the node, routers still have what they had.

mod announced;
mod log;

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore, watch};
use tokio::time::{Instant, timeout};
use weft_attach::{AnnouncePrompt, AnnounceResponse};
use weft_transport::{Publisher, Routes};
use weft_types::{
    AskPrompt, Conversation, EnginePrompt, FindConversation, FindRequest, FindResponse, FollowConversations,
    FollowRequest, PromptRequest, PromptResponse, Remember, RememberRequest, Role,
};

use self::announced::Announced;
use self::log::Log;

/// Most memory that conversations take.
pub(crate) const MEMORY_MAX: usize = announced::BYTES_MAX + log::BYTES_MAX;

/// Most routers' requests that wait for an engine: a quarter of the streams of a connection. Further ones are answered at
/// once, and their routers ask again when the response begins.
const WAITING_MAX: usize = 64;

/// The conversations of a node's engines.
#[derive(Debug)]
pub(crate) struct Conversations {
    announced: Mutex<Announced>,
    has_news: Notify,
    waiting: Semaphore,
    log: watch::Sender<Log>,
}

impl Default for Conversations {
    fn default() -> Self {
        Self {
            announced: Mutex::default(),
            has_news: Notify::new(),
            waiting: Semaphore::new(WAITING_MAX),
            log: watch::Sender::default(),
        }
    }
}

impl Conversations {
    /// An engine has taken a request.
    pub(crate) fn add_prompt(&self, AnnouncePrompt { tag, tokens, is_stored, blocks }: AnnouncePrompt) {
        self.announced.lock().add_prompt(Instant::now(), tag, EnginePrompt { tokens, is_stored, blocks });
        self.has_news.notify_waiters();
    }

    /// An engine has finished a request.
    pub(crate) fn add_response(&self, AnnounceResponse { tag, blocks }: AnnounceResponse) {
        let complete = self.announced.lock().add_response(Instant::now(), tag, blocks);
        self.publish(complete);
    }

    /// Adds the procedures for routers and operators.
    pub(crate) fn routes(self: &Arc<Self>, routes: Routes) -> Routes {
        let [asked, told, followed, searched] = [(); _].map(|()| Arc::clone(self));
        let prompt = move |_, request| {
            let asked = Arc::clone(&asked);
            async move { Ok(PromptResponse(asked.prompt(request).await)) }
        };
        let remember = move |_, request| {
            told.remember(request);
            std::future::ready(Ok(()))
        };
        let follow = move |_, request, publisher| {
            let log = followed.log.subscribe();
            async move {
                follow(log, request, publisher).await;
                Ok(())
            }
        };
        let find = move |_, request: FindRequest| {
            let found = searched.log.borrow().most_like(&request);
            std::future::ready(Ok(FindResponse(found.as_deref().cloned())))
        };
        routes
            .rpc::<AskPrompt, _, _>(&[Role::Router], prompt)
            .rpc::<Remember, _, _>(&[Role::Router], remember)
            .subscription::<FollowConversations, _, _>(&[Role::Router], follow)
            .rpc::<FindConversation, _, _>(&[Role::Admin], find)
    }

    async fn prompt(&self, PromptRequest { tag, wait_ms }: PromptRequest) -> Option<EnginePrompt> {
        let permit = self.waiting.try_acquire();
        let wait = Duration::from_millis(if permit.is_ok() { wait_ms.into() } else { 0 });
        let announced = async {
            loop {
                let news = pin!(self.has_news.notified());
                let known = self.announced.lock().prompt(tag).cloned();
                match known {
                    Some(prompt) => return prompt,
                    None => news.await,
                }
            }
        };
        timeout(wait, announced).await.ok()
    }

    fn remember(&self, RememberRequest { tag, conversation }: RememberRequest) {
        let complete = self.announced.lock().add_conversation(tag, conversation);
        self.publish(complete);
    }

    fn publish(&self, conversation: Option<Conversation>) {
        if let Some(conversation) = conversation {
            self.log.send_modify(|log| log.add(conversation));
        }
    }
}

/// Sends conversations to a router until it is gone. A slow one misses those that the log has dropped meanwhile.
async fn follow(mut log: watch::Receiver<Log>, request: FollowRequest, mut publisher: Publisher<Conversation>) {
    let mut next = log.borrow().first_within(request.earlier_bytes);
    loop {
        let found = log.borrow_and_update().from(next);
        let goes_on = match found {
            Some((number, conversation)) => {
                next = number + 1;
                publisher.publish(&conversation).await.is_ok()
            }
            None => log.changed().await.is_ok(),
        };
        if !goes_on {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
    use weft_types::RequestTag;

    use super::*;

    #[tokio::test]
    async fn a_router_waits_for_the_engine_unless_too_many_do() {
        let conversations = Conversations::default();
        let tag = RequestTag([1; 16]);
        let ask = |wait_ms| conversations.prompt(PromptRequest { tag, wait_ms });
        let all = conversations.waiting.try_acquire_many(WAITING_MAX as u32).unwrap();
        assert_eq!(weft_service::testing::in_time("the answer", ask(u16::MAX)).await, None);
        drop(all);
        let announce =
            async { conversations.add_prompt(AnnouncePrompt { tag, tokens: 7, is_stored: true, blocks: Vec::new() }) };
        let (prompt, ()) = tokio::join!(biased; ask(u16::MAX), announce);
        assert_eq!(prompt.unwrap().tokens, 7);
        assert!(ask(0).await.is_some());
    }
}
