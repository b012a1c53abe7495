//! Joins what engines announce of their requests with what routers say of them, and keeps the result for all routers
//! (docs/adr/0049).

mod announced;
mod file;
mod log;
mod saver;

use std::path::Path;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use prometheus::{IntCounter, IntGauge, Registry};
use tokio::sync::{Notify, Semaphore, watch};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, timeout};
use weft_attach::{AnnouncePrompt, AnnounceResponse};
use weft_conversations::{AskCues, CueList, Table};
use weft_store::AtRestKeys;
use weft_transport::{Publisher, Routes};
use weft_types::{
    AskPrompt, BlockHash, Conversation, EnginePrompt, FindConversation, FindRequest, FindResponse, FollowConversations,
    FollowRequest, PromptRequest, PromptResponse, Remember, RememberPart, RememberRequest, RequestTag, Role, metrics,
};

use self::announced::Announced;
use self::file::Journal;
pub use self::file::read as read_conversations;
use self::log::Log;
use crate::tasks::Tasks;
use crate::tiers::Tiers;

/// Memory of the table on any node: for a million blocks. Drives add to it.
const TABLE_BYTES_MIN: usize = 64 << 20;

/// Most memory that conversations take, without what drives add.
pub(crate) const MEMORY_MAX: usize = announced::BYTES_MAX + TABLE_BYTES_MIN;

/// Conversations whose cues are in one message: a router adds them in a millisecond.
const CUED_AT_ONCE: usize = 2048;

metrics! {
    /// Metrics of the conversations that a node remembers.
    struct Metrics {
        /// Memory of the conversations by which routers find cached prompts without a tokenizer.
        bytes: IntGauge("weft_node_conversation_bytes"),
        /// Conversations that were forgotten for lack of memory, although their blocks were still cached.
        dropped_early: IntCounter("weft_node_conversations_dropped_early_total"),
    }
}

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
    /// `None`: nothing is remembered, since the node has no cluster with routers.
    tiers: Option<Tiers>,
    metrics: Metrics,
}

impl Default for Conversations {
    fn default() -> Self {
        Self {
            announced: Mutex::default(),
            has_news: Notify::new(),
            waiting: Semaphore::new(WAITING_MAX),
            log: watch::Sender::new(Log::new(Table::default(), 0)),
            tiers: None,
            metrics: Metrics::register(&Registry::new()),
        }
    }
}

impl Conversations {
    /// Reads those that were saved, and saves new ones. `for_drives`: further memory for the table, in bytes.
    pub(crate) fn open(
        state_dir: &Path,
        keys: Option<Arc<AtRestKeys>>,
        for_drives: u64,
        tiers: Tiers,
        registry: &Registry,
        tasks: &Tasks,
    ) -> Self {
        let bytes_max = TABLE_BYTES_MIN + usize::try_from(for_drives).unwrap_or(0);
        let (journal, table) = crate::arenas::beside_the_worker(|| Journal::open(state_dir, keys, bytes_max));
        let metrics = Metrics::register(registry);
        metrics.bytes.set(i64::try_from(table.bytes()).unwrap_or(i64::MAX));
        let log = watch::Sender::new(Log::new(table, bytes_max));
        tasks.tracker.spawn(saver::keep_saved(journal, log.clone(), tasks.stop.clone()));
        Self { log, tiers: Some(tiers), metrics, ..Self::default() }
    }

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

    /// The blocks of an announced prompt after the first `skipped`.
    pub(crate) fn blocks_after(&self, tag: RequestTag, skipped: usize) -> Vec<BlockHash> {
        self.announced.lock().prompt(tag).and_then(|prompt| prompt.blocks.get(skipped..)).unwrap_or_default().to_vec()
    }

    /// Adds the procedures for routers and operators.
    pub(crate) fn routes(self: &Arc<Self>, routes: Routes) -> Routes {
        let [asked, told, told_part, followed, cued, searched] = [(); _].map(|()| Arc::clone(self));
        let prompt = move |_, request| {
            let asked = Arc::clone(&asked);
            async move { Ok(PromptResponse(asked.prompt(request).await)) }
        };
        let remember = move |_, request| {
            told.remember(request);
            std::future::ready(Ok(()))
        };
        let remember_part = move |_, part| {
            told_part.publish(Some(part));
            std::future::ready(Ok(()))
        };
        let cues = move |_, request, publisher| {
            let log = cued.log.subscribe();
            async move {
                send_cues(log, request, publisher).await;
                Ok(())
            }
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
            std::future::ready(Ok(FindResponse(found.map(|record| record.conversation()))))
        };
        routes
            .rpc::<AskPrompt, _, _>(&[Role::Router], prompt)
            .rpc::<Remember, _, _>(&[Role::Router], remember)
            .subscription::<FollowConversations, _, _>(&[Role::Router], follow)
            .subscription::<AskCues, _, _>(&[Role::Router], cues)
            .rpc::<RememberPart, _, _>(&[Role::Router], remember_part)
            .rpc::<FindConversation, _, _>(&[Role::Admin, Role::Router], find)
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
        let Some((conversation, tiers)) = conversation.zip(self.tiers.as_ref()) else { return };
        self.log.send_modify(|log| {
            self.metrics.dropped_early.inc_by(log.add(conversation, |block| tiers.has(block)));
            self.metrics.bytes.set(i64::try_from(log.table.bytes()).unwrap_or(i64::MAX));
        });
    }
}

/// Sends conversations to a router until it is gone. A slow one misses those that the log has dropped meanwhile.
async fn follow(mut log: watch::Receiver<Log>, request: FollowRequest, mut publisher: Publisher<Conversation>) {
    let (mut next, _) = log.borrow().table.latest(request.earlier_bytes);
    loop {
        let found = log.borrow_and_update().table.added_from(next);
        let goes_on = match found {
            Some((number, record)) => {
                next = number + 1;
                publisher.publish(&record.conversation()).await.is_ok()
            }
            None => log.changed().await.is_ok(),
        };
        if !goes_on {
            return;
        }
    }
}

/// Sends the cues of all conversations, the oldest first, unless the router gets them whole.
async fn send_cues(log: watch::Receiver<Log>, request: FollowRequest, mut publisher: Publisher<CueList>) {
    let lists = spawn_blocking(move || {
        let (_, are_all) = log.borrow().table.latest(request.earlier_bytes);
        let records = if are_all { Vec::new() } else { log.borrow().table.snapshot().0 };
        let lists = records.chunks(CUED_AT_ONCE).map(|some| some.iter().flat_map(|record| record.cues()).collect());
        lists.map(CueList).collect::<Vec<_>>()
    });
    for list in lists.await.unwrap_or_default() {
        if publisher.publish(&list).await.is_err() {
            return;
        }
    }
}

#[cfg(test)]
mod tests {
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
