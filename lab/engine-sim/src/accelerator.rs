//! The simulated accelerator: runs the engine model in real time.
//!
//! ```text
//!   request ──► add ──► engine model ◄── begin a step, wait, end it ── driver
//!      ▲                     │  └── blocks in its memory ──► node
//!      └── number of tokens ─┘
//! ```
//!
//! A single task, the driver, begins and ends steps. Requests enter and leave the model directly and not through a queue,
//! so that dropping one frees its memory at once.
//!
//! # Invariants
//! - A step begins when the one before it should have ended, however late the timer was, or when the last request came, if
//!   that was later. So the timer's granularity of a millisecond delays tokens, but does not reduce the throughput.
//! - The node hears of exactly the blocks that the model has in memory, after each step.

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until};
use weft_engine_model::{Changes, Engine, Limits, Request, Sources, Speeds};
use weft_node_client::NodeClient;
use weft_types::BlockHash;

use crate::metrics::Metrics;
use crate::writer::WriteJob;

/// Longest step, in seconds: three years. Clocks cannot represent the end of much longer ones.
const STEP_S_MAX: f64 = 1e8;
/// Seconds after which SGLang's health check fails if no step ends.
const PROBE_S: u32 = 20;

/// An accelerator that all requests of an engine share.
#[derive(Debug)]
pub(crate) struct Accelerator {
    state: Mutex<State>,
    /// Wakes the driver when it has something to do earlier than planned.
    changed: Notify,
    /// Changes with the end of every step.
    stepped: watch::Sender<()>,
}

#[derive(Debug)]
struct State {
    model: Engine<BlockHash>,
    settings: Settings,
    requests: HashMap<u64, watch::Sender<Got>>,
    /// Number of requests so far.
    added: u64,
    /// When the current or last step began.
    began: Instant,
    /// When it ends.
    ends: Instant,
    /// When a request last became ready to run.
    ready_at: Instant,
    node: Option<(NodeClient, mpsc::Sender<WriteJob>)>,
    metrics: Arc<Metrics>,
}

/// What an accelerator can do.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Settings {
    pub(crate) speeds: Speeds,
    pub(crate) limits: Limits,
    /// Number of requests that may wait.
    pub(crate) waiting_max: usize,
    /// Steps that are simulated at once if no prompt is computed.
    pub(crate) steps_at_once: u32,
}

/// What a request got so far.
#[derive(Clone, Copy, Debug, Default)]
struct Got {
    tokens: u32,
    sources: Sources,
    /// It has to be looked up again, from this block on.
    lacks_from: Option<usize>,
}

/// A request's place at the accelerator, which is released on drop.
#[derive(Debug)]
pub(crate) struct AcceleratorPlace {
    accelerator: Arc<Accelerator>,
    number: u64,
    got: watch::Receiver<Got>,
}

impl Settings {
    /// How long an idle accelerator takes to compute a prompt.
    pub(crate) fn alone(&self, prompt_tokens: u32) -> Duration {
        let mut idle = Engine::new(self.speeds, Limits { blocks: usize::MAX, ..self.limits });
        idle.add(request(0, prompt_tokens, 1, Arc::default()));
        let mut seconds = 0.0;
        while let Some(step_s) = idle.begin(1) {
            seconds += step_s;
            idle.end();
        }
        lasting(seconds)
    }

    /// Prompt tokens computed per second, if steps compute as many as they can.
    pub(crate) fn tokens_per_s(&self) -> u32 {
        let tokens = self.limits.step_tokens;
        // The conversion saturates at four billion, which is as good as any higher rate.
        (f64::from(tokens) / self.alone(tokens).as_secs_f64()).round() as u32
    }
}

impl Accelerator {
    pub(crate) fn new(
        settings: Settings,
        node: Option<(NodeClient, mpsc::Sender<WriteJob>)>,
        metrics: Arc<Metrics>,
    ) -> Arc<Self> {
        let now = Instant::now();
        let state = State {
            model: Engine::new(settings.speeds, settings.limits),
            settings,
            requests: HashMap::new(),
            added: 0,
            began: now,
            ends: now,
            ready_at: now,
            node,
            metrics,
        };
        Arc::new(Self { state: Mutex::new(state), changed: Notify::new(), stepped: watch::Sender::new(()) })
    }

    /// Runs steps as long as there are requests. There must be a single caller.
    pub(crate) async fn drive(self: Arc<Self>) {
        loop {
            match self.advance() {
                Some(ends) => tokio::select! {
                    () = sleep_until(ends) => {}
                    () = self.changed.notified() => {}
                },
                None => self.changed.notified().await,
            }
        }
    }

    /// Ends the current step if it is over, and begins the next one. Returns when that ends.
    fn advance(&self) -> Option<Instant> {
        let mut state = self.state.lock();
        if state.model.is_busy() {
            if Instant::now() < state.ends {
                return Some(state.ends);
            }
            let Changes { stored, removed, mut leaving } = state.end();
            if let Some((node, writer)) = state.node.as_ref().filter(|_| !(stored.is_empty() && removed.is_empty())) {
                node.device_changed(&stored, &removed);
                leaving.reverse();
                if !leaving.is_empty() && writer.try_send(WriteJob::WriteBack(leaving.clone())).is_err() {
                    node.withdraw(&leaving);
                }
            }
            self.stepped.send_replace(());
        }
        state.begin()
    }

    /// Whether a block is in memory, and not about to be evicted.
    pub(crate) fn keeps(&self, block: &BlockHash) -> bool {
        self.state.lock().model.keeps(block)
    }

    /// Number of leading blocks that are in memory.
    pub(crate) fn leading(&self, blocks: &[BlockHash]) -> usize {
        let state = self.state.lock();
        blocks.iter().take_while(|block| state.model.contains(block)).count()
    }

    /// Adds a request that fits into the memory. `blocks` are the full ones of prompt and answer. With a node, it waits until
    /// the `missing` ones are [loaded](AcceleratorPlace::loaded). `None` if too many requests wait.
    pub(crate) fn add(
        self: &Arc<Self>,
        prompt_tokens: u32,
        output_tokens: u32,
        blocks: Arc<[BlockHash]>,
        missing: Option<&Range<usize>>,
    ) -> Option<AcceleratorPlace> {
        let mut state = self.state.lock();
        if state.model.waiting() >= state.settings.waiting_max {
            return None;
        }
        let (sender, got) = watch::channel(Got::default());
        let loads = missing.is_some_and(|blocks| !blocks.is_empty());
        let number = state.add(Request { loads, ..request(0, prompt_tokens, output_tokens, blocks) });
        if let Some(missing) = missing {
            state.model.watch(number, missing.start);
        }
        state.requests.insert(number, sender);
        if !loads {
            state.has_ready_request();
            self.changed.notify_one();
        }
        Some(AcceleratorPlace { accelerator: self.clone(), number, got })
    }

    /// Whether a step ends, as SGLang's health check asks: it looks every second, and gives up after [`PROBE_S`]. An idle
    /// accelerator generates a token for it. (`health_generate` in SGLang 0.5.23, `srt/entrypoints/http_server.py`.)
    pub(crate) async fn generates(&self) -> bool {
        let stepped = self.probe();
        for _ in 0..PROBE_S {
            sleep(Duration::from_secs(1)).await;
            if stepped.has_changed().unwrap_or(false) {
                return true;
            }
        }
        false
    }

    /// Has an idle accelerator generate a token. The receiver changes when this or any other step ends.
    fn probe(&self) -> watch::Receiver<()> {
        let mut state = self.state.lock();
        if state.model.running() + state.model.waiting() == 0 {
            state.add(request(0, 1, 1, Arc::default()));
            state.has_ready_request();
            self.changed.notify_one();
        }
        self.stepped.subscribe()
    }
}

impl State {
    fn add(&mut self, request: Request<BlockHash>) -> u64 {
        self.added += 1;
        self.model.add(Request { number: self.added, ..request });
        self.measure();
        self.added
    }

    /// Lets a request run that has become ready, as soon as the current step ends.
    fn has_ready_request(&mut self) {
        self.ready_at = Instant::now();
        if let Some(seconds) = self.model.cut((self.ready_at - self.began).as_secs_f64()) {
            self.ends = self.began + lasting(seconds);
        }
    }

    fn begin(&mut self) -> Option<Instant> {
        let seconds = self.model.begin(self.settings.steps_at_once);
        for (number, first_block) in self.model.take_outdated() {
            self.requests[&number].send_modify(|got| got.lacks_from = Some(first_block));
        }
        self.measure();
        let seconds = seconds?;
        self.began = self.ends.max(self.ready_at);
        self.ends = self.began + lasting(seconds);
        Some(self.ends)
    }

    /// Ends the step. A set of blocks becomes the one in memory if the removed ones leave it before the stored ones enter.
    fn end(&mut self) -> Changes<BlockHash> {
        for progress in self.model.end() {
            // Nobody receives the token of a probe.
            if let Some(request) = self.requests.get(&progress.number) {
                request.send_modify(|got| {
                    got.tokens += progress.tokens;
                    got.sources = progress.first.unwrap_or(got.sources);
                });
            }
        }
        self.model.take_changes()
    }

    fn measure(&self) {
        let count = |requests| i64::try_from(requests).unwrap_or(i64::MAX);
        self.metrics.running.set(count(self.model.running()));
        self.metrics.waiting.set(count(self.model.waiting()));
        self.metrics.kv_usage.set(self.model.used_blocks() as f64 / self.settings.limits.blocks as f64);
    }
}

impl AcceleratorPlace {
    /// Reports that these blocks of the prompt have been loaded, by their position. The request can then run.
    pub(crate) fn loaded(&self, blocks: Range<usize>) {
        let mut state = self.accelerator.state.lock();
        state.model.loaded(self.number, blocks);
        state.requests[&self.number].send_modify(|got| got.lacks_from = None);
        state.has_ready_request();
        self.accelerator.changed.notify_one();
    }

    /// Waits for the first token, or until the request has to be looked up again from the returned block on.
    pub(crate) async fn lacks_from(&mut self) -> Option<usize> {
        let got = self.got.wait_for(|got| got.tokens > 0 || got.lacks_from.is_some()).await;
        got.expect("the sender is dropped together with the place").lacks_from
    }

    /// Waits until the request has so many tokens of its answer. Returns where the prompt's cached blocks were.
    pub(crate) async fn reach(&mut self, tokens: u32) -> Sources {
        let got = self.got.wait_for(|got| got.tokens >= tokens).await;
        got.expect("the sender is dropped together with the place").sources
    }
}

impl Drop for AcceleratorPlace {
    fn drop(&mut self) {
        let mut state = self.accelerator.state.lock();
        state.model.cancel(self.number);
        state.requests.remove(&self.number);
        state.measure();
    }
}

fn request(number: u64, prompt_tokens: u32, output_tokens: u32, blocks: Arc<[BlockHash]>) -> Request<BlockHash> {
    Request { number, turn: 0, prompt_tokens, output_tokens, blocks, loads: false }
}

fn lasting(seconds: f64) -> Duration {
    Duration::from_secs_f64(seconds.min(STEP_S_MAX))
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use prometheus::Registry;

    use super::*;

    const BLOCK: u32 = 10;
    const SPEEDS: Speeds = Speeds { step_s: 0.01, request_s: 0.001, context_s: 0.0, token_s: 0.0, pair_s: 0.0 };
    const LIMITS: Limits =
        Limits { step_tokens: 100, requests: 16, block_tokens: BLOCK, blocks: 100, plans_ahead: true };
    const SETTINGS: Settings = Settings { speeds: SPEEDS, limits: LIMITS, waiting_max: 16, steps_at_once: 1 };

    fn start(settings: Settings) -> Arc<Accelerator> {
        let metrics = Arc::new(Metrics::register(&Registry::new(), "sim").unwrap());
        let accelerator = Accelerator::new(settings, None, metrics);
        tokio::spawn(accelerator.clone().drive());
        accelerator
    }

    fn add(accelerator: &Arc<Accelerator>, prompt_tokens: u32, output_tokens: u32) -> AcceleratorPlace {
        accelerator.add(prompt_tokens, output_tokens, Arc::default(), None).unwrap()
    }

    fn millis(since: Instant) -> u128 {
        since.elapsed().as_millis()
    }

    #[tokio::test(start_paused = true)]
    async fn a_thousand_steps_take_exactly_their_sum() {
        let speeds = Speeds { step_s: 0.0001, request_s: 0.0, ..SPEEDS };
        let accelerator = start(Settings { speeds, ..SETTINGS });
        let began = Instant::now();
        add(&accelerator, 1, 1000).reach(1000).await;
        assert_eq!(began.elapsed(), Duration::from_millis(100));
    }

    #[tokio::test(start_paused = true)]
    async fn running_answers_slow_each_other_down() {
        let accelerator = start(SETTINGS);
        let began = Instant::now();
        add(&accelerator, 1, 10).reach(10).await;
        assert_eq!(millis(began), 10 * 11);
        let began = Instant::now();
        let mut places: Vec<_> = (0..10).map(|_| add(&accelerator, 1, 10)).collect();
        places[9].reach(10).await;
        assert_eq!(millis(began), 10 * 20);
    }

    #[tokio::test(start_paused = true)]
    async fn a_full_accelerator_queues_up_to_a_limit() {
        let limits = Limits { requests: 1, ..LIMITS };
        let accelerator = start(Settings { limits, waiting_max: 1, ..SETTINGS });
        let began = Instant::now();
        let mut first = add(&accelerator, 1, 10);
        first.reach(1).await;
        let mut second = add(&accelerator, 1, 1);
        assert!(accelerator.add(1, 1, Arc::default(), None).is_none());
        second.reach(1).await;
        assert_eq!(millis(began), 11 * 11);
        add(&accelerator, 1, 1).reach(1).await;
    }

    #[tokio::test(start_paused = true)]
    async fn a_cancelled_request_frees_its_memory() {
        let accelerator = start(Settings { limits: Limits { blocks: 4, ..LIMITS }, ..SETTINGS });
        let began = Instant::now();
        let mut first = add(&accelerator, 3 * BLOCK, BLOCK);
        first.reach(1).await;
        let mut second = add(&accelerator, 3 * BLOCK, BLOCK);
        first.reach(3).await;
        drop(first);
        second.reach(1).await;
        // The fourth step had begun.
        assert_eq!(millis(began), 5 * 11);
        drop(second);
        assert_eq!(accelerator.state.lock().model.used_blocks(), 0);
        assert!(accelerator.state.lock().requests.is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_new_request_waits_for_two_steps_of_many() {
        let accelerator = start(Settings { steps_at_once: 100, ..SETTINGS });
        let began = Instant::now();
        let mut long = add(&accelerator, 1, 101);
        long.reach(1).await;
        sleep(Duration::from_millis(35)).await;
        add(&accelerator, 1, 1).reach(1).await;
        assert_eq!(millis(began), 6 * 11 + 12);
        long.reach(101).await;
        assert_eq!(millis(began), 101 * 11 + 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_request_that_loads_blocks_waits_for_them() {
        let accelerator = start(SETTINGS);
        let blocks: Arc<[BlockHash]> = (1..4).map(|byte| BlockHash::from_bytes([byte; 32])).collect();
        let began = Instant::now();
        let mut place = accelerator.add(3 * BLOCK, 1, blocks.clone(), Some(&(0..2))).unwrap();
        sleep(Duration::from_secs(1)).await;
        place.loaded(0..1);
        assert_eq!(place.reach(1).await, Sources { device: 0, loaded: 1 });
        assert_eq!(millis(began), 1011);
        assert_eq!(accelerator.leading(&blocks), 3);
    }

    #[tokio::test(start_paused = true)]
    async fn an_accelerator_is_healthy_if_a_step_ends() {
        for (step_s, is_healthy, after_s) in [(0.01, true, 1), (4.5, true, 5), (3600.0, false, 20)] {
            let speeds = Speeds { step_s, request_s: 0.0, ..SPEEDS };
            let accelerator = start(Settings { speeds, ..SETTINGS });
            for is_idle in [true, false] {
                let _running = (!is_idle).then(|| add(&accelerator, 1, 100));
                let began = Instant::now();
                assert_eq!(accelerator.generates().await, is_healthy, "{step_s}");
                assert_eq!(began.elapsed().as_secs(), after_s, "{step_s}");
            }
        }
    }

    #[tokio::test(start_paused = true)]
    async fn many_health_checks_share_a_token() {
        let accelerator = start(SETTINGS);
        let checks: Vec<_> = (0..100).map(|_| accelerator.probe()).collect();
        assert_eq!(accelerator.state.lock().model.waiting(), 1);
        for mut stepped in checks {
            stepped.changed().await.unwrap();
        }
    }

    /// Memory is so small that requests are sent back to the queue, and blocks are evicted and computed in the same step.
    #[tokio::test(start_paused = true)]
    async fn the_node_hears_of_exactly_the_blocks_in_memory() {
        let accelerator = start(Settings { limits: Limits { blocks: 12, ..LIMITS }, ..SETTINGS });
        let mut state = accelerator.state.lock();
        let name = |chain: u8, depth: u8| BlockHash::from_bytes([chain * 16 + depth + 1; 32]);
        for number in 0..15 {
            let blocks = (0..8).map(|depth| name(number * number % 7, depth)).collect();
            state.add(request(0, BLOCK * (1 + u32::from(number) % 5), 1 + BLOCK * u32::from(number % 4), blocks));
        }
        let mut known = HashSet::new();
        while state.begin().is_some() {
            let changes = state.end();
            known.retain(|block| !changes.removed.contains(block));
            known.extend(changes.stored);
            for block in (0..7).flat_map(|chain| (0..8).map(move |depth| name(chain, depth))) {
                assert_eq!(known.contains(&block), state.model.contains(&block), "{block}");
            }
        }
    }
}
