//! The cost of a prefix that is in use at several endpoints, while their memory is short.
//!
//! It takes memory at each of them until its last request there has ended, which never happens if requests keep coming.
//! So each request bears its share of that memory, and goes where many share it. Where few do, the prefix is freed.

use super::Fleet;
use super::decide::Snapshot;
use crate::Ask;
use crate::score::Scarce;

impl Fleet {
    /// Sets [`Snapshot::scattered_tokens`]. `prefix_tokens`: most that the prompt has in common with a request in flight.
    pub(super) fn find_scattered(&self, ask: &Ask, prefix_tokens: u32, snapshots: &mut [Snapshot<'_, '_>]) {
        let has_prefix = |snapshot: &Snapshot<'_, '_>| snapshot.shared_tokens == prefix_tokens;
        let counts = |snapshot: &Snapshot<'_, '_>| snapshot.crowding.scarce == Scarce::Memory && has_prefix(snapshot);
        if prefix_tokens == 0 || !snapshots.iter().any(counts) {
            return;
        }
        let sharing = |snapshot: &Snapshot<'_, '_>| {
            let endpoint = self.endpoints.get(&snapshot.candidate.endpoint);
            endpoint.map_or(0.0, |endpoint| endpoint.prefixes.sharing(ask, prefix_tokens) as f64)
        };
        let share = |sharing: f64| f64::from(prefix_tokens) / (sharing + 1.0);
        let most = snapshots.iter().filter(|snapshot| has_prefix(snapshot)).map(sharing).fold(0.0, f64::max);
        for snapshot in snapshots.iter_mut().filter(|snapshot| counts(snapshot)) {
            let sharing = sharing(snapshot);
            // A prefix that most requests there have is going to stay.
            if 2.0 * sharing < f64::from(snapshot.in_flight) {
                snapshot.scattered_tokens = share(sharing) - share(most);
            }
        }
    }
}
