//! The runtime of a member. Normally this is tokio, with blocking work on its blocking pool. In a simulation
//! (tests/sim), all work runs on one thread, with a clock that advances only while all tasks wait, and random numbers
//! from a seed.

mod ordered_watch;

use std::convert::Infallible;
use std::future::Future;
use std::time::Duration;

use openraft::{AsyncRuntime, OptionalSend};
use openraft_rt_tokio::TokioRuntime;

/// Tokio's runtime for openraft, with our own random numbers and watch channel.
#[derive(Debug)]
pub(crate) struct Runtime(TokioRuntime);

impl AsyncRuntime for Runtime {
    type JoinError = <TokioRuntime as AsyncRuntime>::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::JoinHandle<T>;
    type Sleep = <TokioRuntime as AsyncRuntime>::Sleep;
    type Instant = <TokioRuntime as AsyncRuntime>::Instant;
    type TimeoutError = <TokioRuntime as AsyncRuntime>::TimeoutError;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = <TokioRuntime as AsyncRuntime>::Timeout<R, T>;
    type ThreadLocalRng = RaftRng;
    type Mpsc = <TokioRuntime as AsyncRuntime>::Mpsc;
    type Watch = ordered_watch::OrderedWatch;
    type Oneshot = <TokioRuntime as AsyncRuntime>::Oneshot;
    type Mutex<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::Mutex<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        TokioRuntime::spawn(future)
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        TokioRuntime::sleep(duration)
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        TokioRuntime::sleep_until(deadline)
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(duration: Duration, future: F) -> Self::Timeout<R, F> {
        TokioRuntime::timeout(duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(deadline: Self::Instant, future: F) -> Self::Timeout<R, F> {
        TokioRuntime::timeout_at(deadline, future)
    }

    fn is_panic(join_error: &Self::JoinError) -> bool {
        TokioRuntime::is_panic(join_error)
    }

    fn thread_rng() -> RaftRng {
        RaftRng
    }

    fn new(threads: usize) -> Self {
        Self(TokioRuntime::new(threads))
    }

    fn block_on<F: Future<Output = T>, T>(&mut self, future: F) -> T {
        self.0.block_on(future)
    }
}

/// Runs blocking work off the runtime. A panic in it is returned as an error.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, tokio::task::JoinError> {
    #[cfg(feature = "testing")]
    if simulated::is_active() {
        simulated::pause().await;
        return Ok(work());
    }
    tokio::task::spawn_blocking(work).await
}

/// A random number; in a simulation, the next one from its seed.
pub(crate) fn random() -> u64 {
    #[cfg(feature = "testing")]
    if let Some(drawn) = simulated::next_random() {
        return drawn;
    }
    rand::random()
}

/// Random bytes from a source that is suitable for secrets, unless this is a simulation.
pub(crate) fn random_bytes<const LEN: usize>() -> [u8; LEN] {
    #[cfg(feature = "testing")]
    if simulated::is_active() {
        return std::array::from_fn(|_| random().to_le_bytes()[0]);
    }
    let mut bytes = [0; LEN];
    rand::fill(&mut bytes[..]);
    bytes
}

/// Random number generator from which openraft chooses its election timeouts; see [`random`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct RaftRng;

impl rand::TryRng for RaftRng {
    type Error = Infallible;

    fn try_next_u32(&mut self) -> Result<u32, Infallible> {
        Ok((random() >> 32) as u32)
    }

    fn try_next_u64(&mut self) -> Result<u64, Infallible> {
        Ok(random())
    }

    fn try_fill_bytes(&mut self, bytes: &mut [u8]) -> Result<(), Infallible> {
        for some in bytes.chunks_mut(8) {
            some.copy_from_slice(&random().to_le_bytes()[..some.len()]);
        }
        Ok(())
    }
}

/// The simulation of this thread, if it runs one.
#[cfg(feature = "testing")]
pub(crate) mod simulated {
    use std::cell::{Cell, RefCell};
    use std::time::Duration;

    use crate::testing::Observe;

    thread_local! {
        /// State of the simulation's random number generator.
        static RNG_STATE: Cell<Option<u64>> = const { Cell::new(None) };
        /// Observer for the next state machine that is opened.
        static OBSERVER: RefCell<Option<Box<dyn Observe>>> = const { RefCell::new(None) };
    }

    /// Sets the observer for the next state machine that this thread opens.
    pub(crate) fn observe_next(observer: Box<dyn Observe>) {
        OBSERVER.set(Some(observer));
    }

    /// Takes the observer for the state machine that is being opened.
    pub(crate) fn take_observer() -> Option<Box<dyn Observe>> {
        OBSERVER.take()
    }

    /// Starts a simulation with this seed on the current thread; `None` ends it.
    pub(crate) fn set(seed: Option<u64>) {
        RNG_STATE.set(seed);
    }

    /// Whether this thread runs a simulation.
    pub(crate) fn is_active() -> bool {
        RNG_STATE.get().is_some()
    }

    /// The next random number (SplitMix64), if this thread runs a simulation.
    pub(crate) fn next_random() -> Option<u64> {
        let state = RNG_STATE.get()?.wrapping_add(0x9e37_79b9_7f4a_7c15);
        RNG_STATE.set(Some(state));
        let mixed = (state ^ (state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        Some(mixed ^ (mixed >> 31))
    }

    /// Waits as long as a disk operation may take: usually up to a few milliseconds, occasionally much longer.
    pub(crate) async fn pause() {
        let drawn = next_random().unwrap_or_default();
        let millis = if drawn.is_multiple_of(64) { drawn >> 32 & 63 } else { drawn >> 32 & 3 };
        tokio::time::sleep(Duration::from_millis(millis)).await;
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_runtime_passes_openrafts_suite() {
        openraft::testing::runtime::Suite::<super::Runtime>::test_all();
    }
}
