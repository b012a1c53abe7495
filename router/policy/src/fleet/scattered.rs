//! The cost of a prefix that is in use at several endpoints, while their memory is short.
//!
//! It takes memory at each of them until its last request there has ended, which never happens if requests keep coming.
//! So each request bears its share of that memory, and goes where many share it. Where few do, the prefix is freed.
//!
//! Other routers are taken to send a prefix as often as this one does, to the endpoints that have it cached. Otherwise, each
//! router would keep to its own endpoints, however full these are.

use super::Fleet;
use super::decide::Snapshot;
use crate::Ask;
use crate::score::Scarce;

/// Weight of a request's share in a prefix that it keeps in memory: the others with that prefix follow it there.
const SCATTERED: f64 = 2.0;

impl Fleet {
    /// Sets [`Snapshot::twice_tokens`]. `prefix_tokens`: most that the prompt has in common with a request in flight.
    pub(super) fn find_scattered(&self, ask: &Ask, prefix_tokens: u32, snapshots: &mut [Snapshot<'_, '_>]) {
        let has_prefix = |snapshot: &Snapshot<'_, '_>| snapshot.shared_tokens == prefix_tokens;
        let is_short = |snapshot: &Snapshot<'_, '_>| snapshot.crowding.scarce == Scarce::Memory && has_prefix(snapshot);
        let mut is_counted = false;
        for snapshot in snapshots.iter_mut() {
            snapshot.twice_tokens = f64::from(prefix_tokens - snapshot.shared_tokens);
            is_counted |= is_short(snapshot) || snapshot.twice_tokens > 0.0 && snapshot.of_others > 0;
        }
        if prefix_tokens == 0 || !is_counted {
            return;
        }
        let own = |snapshot: &Snapshot<'_, '_>| {
            let endpoint = self.endpoints.get(&snapshot.candidate.endpoint).filter(|_| has_prefix(snapshot));
            endpoint.map_or(0.0, |endpoint| endpoint.prefixes.sharing(ask, prefix_tokens) as f64)
        };
        let own: Vec<_> = snapshots.iter().map(own).collect();
        let requests: u32 = snapshots.iter().map(|snapshot| snapshot.in_flight - snapshot.of_others).sum();
        let chance = own.iter().sum::<f64>() / f64::from(requests.max(1));
        let sharing = |snapshot: &Snapshot<'_, '_>, own: f64| {
            own + if snapshot.device_tokens >= prefix_tokens { chance * f64::from(snapshot.of_others) } else { 0.0 }
        };
        let most = snapshots.iter().zip(&own).map(|(snapshot, own)| sharing(snapshot, *own)).fold(0.0, f64::max);
        let share = |sharing: f64| f64::from(prefix_tokens) / (sharing + 1.0);
        for (snapshot, own) in snapshots.iter_mut().zip(own) {
            let sharing = sharing(snapshot, own);
            snapshot.twice_tokens *= (-sharing).exp();
            // A prefix that most requests there have is going to stay.
            if is_short(snapshot) && 2.0 * sharing < f64::from(snapshot.in_flight) {
                snapshot.twice_tokens = SCATTERED * (share(sharing) - share(most));
            }
        }
    }
}
