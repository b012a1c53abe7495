//! The arenas, as far as they are registered with the ports.
//!
//! Registering a terabyte takes minutes, and pins its pages. So it is done piece by piece, after the pages were faulted in on
//! the right processors, while the node serves. Blocks in other pieces go over TLS.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, RwLock};
use weft_attach::Region;

use crate::port::Port;
use crate::registration::Registration;

/// Bytes of a piece, in whole slots: far below any device's limit for a region, and a fraction of a second to register.
const PIECE_BYTES: u64 = 1 << 30;
/// Pause after a piece could not be registered.
const RETRY_AFTER: Duration = Duration::from_secs(30);

/// A part of an arena, with its registration at each port.
pub(crate) type Piece = Arc<[Registration]>;

/// All registered pieces, by their first addresses.
#[derive(Debug, Default)]
pub(crate) struct RegisteredMemory {
    pieces: RwLock<BTreeMap<usize, Piece>>,
    /// Why the last piece could not be registered, and when.
    failure: Mutex<Option<(String, Instant)>>,
}

impl RegisteredMemory {
    /// The piece that has all of these bytes.
    pub(crate) fn piece_of(&self, bytes: &[u8]) -> Option<Piece> {
        let start = bytes.as_ptr().addr();
        let pieces = self.pieces.read();
        let (_, piece) = pieces.range(..=start).next_back()?;
        (start + bytes.len() <= piece[0].addresses().end).then(|| Arc::clone(piece))
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.pieces.read().values().map(|piece| piece[0].addresses().len() as u64).sum()
    }

    pub(crate) fn failure(&self) -> Option<String> {
        self.failure.lock().as_ref().map(|(why, _)| why.clone())
    }

    /// Takes one step towards having just these regions registered, each up to the number of its slots that are faulted in.
    /// Returns whether it has registered a piece. Blocks.
    pub(crate) fn follow(&self, ports: &[Arc<Port>], regions: &[(Arc<Region>, u32)]) -> bool {
        let wanted: BTreeMap<usize, (usize, &Arc<Region>)> = regions
            .iter()
            .flat_map(|(region, ready)| pieces(region, *ready).map(move |piece| (piece.start, (piece.end, region))))
            .collect();
        // A piece keeps its memory mapped, so no other region can have its address.
        let gone: Vec<_> = self.pieces.write().extract_if(.., |start, _| !wanted.contains_key(start)).collect();
        drop(gone);
        let missing = wanted.iter().find(|(start, _)| !self.pieces.read().contains_key(start));
        let Some((&start, &(end, region))) = missing.filter(|_| !ports.is_empty()) else {
            *self.failure.lock() = None;
            return false;
        };
        if self.failure.lock().as_ref().is_some_and(|(_, at)| at.elapsed() < RETRY_AFTER) {
            return false;
        }
        // SAFETY: the addresses are slots of the region's mapping, which its memory keeps.
        let register =
            |port| unsafe { Registration::new(port, start..end, Arc::<weft_attach::Memory>::clone(region.memory())) };
        match ports.iter().map(register).collect::<Result<Piece, _>>() {
            Ok(piece) => {
                self.pieces.write().insert(start, piece);
                *self.failure.lock() = None;
                true
            }
            Err(why) => {
                *self.failure.lock() = Some((why, Instant::now()));
                false
            }
        }
    }
}

/// The addresses of those pieces of a region whose slots are all among the first `ready`.
fn pieces(region: &Region, ready: u32) -> impl Iterator<Item = Range<usize>> {
    let geometry = region.geometry();
    let base = region.memory().spans().0.base;
    let each = u32::try_from(PIECE_BYTES / geometry.slot_bytes).unwrap_or(u32::MAX).max(1);
    let address = move |slot: u32| base + (u64::from(slot) * geometry.slot_bytes) as usize;
    let all = (0..geometry.slots)
        .step_by(each as usize)
        .map(move |first| first..first.saturating_add(each).min(geometry.slots));
    all.take_while(move |slots| slots.end <= ready).map(move |slots| address(slots.start)..address(slots.end))
}

#[cfg(test)]
mod tests {
    use weft_attach::Geometry;

    use super::*;

    #[test]
    fn pieces_have_whole_slots_that_are_all_faulted_in() {
        const MIB: usize = 1 << 20;
        let region = Region::create("weft-test", Geometry::fit(100 << 20, 2_500 << 20).unwrap()).unwrap();
        let base = region.memory().spans().0.base;
        let in_mib =
            |ready| pieces(&region, ready).map(|it| ((it.start - base) / MIB, it.len() / MIB)).collect::<Vec<_>>();
        assert_eq!(in_mib(9), []);
        assert_eq!(in_mib(24), [(0, 1_000), (1_000, 1_000)]);
        assert_eq!(in_mib(25), [(0, 1_000), (1_000, 1_000), (2_000, 500)]);
    }
}
