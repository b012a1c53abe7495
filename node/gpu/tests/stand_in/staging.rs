//! Slots that are not pinned are copied by several threads, each with a stream of its own.

use weft_attach::{Geometry, SlotIndex};
use weft_gpu::{Cache, Copier, DeviceBuffer, Layer, Pages, Row};
use weft_gpu_driver::stand_in::with_stand_in;

use crate::engine::{Engine, arena_of};

/// A buffer holds two, so there are more batches than threads, and the last one is not full.
const BYTES: usize = 3 << 20;
const BLOCKS: u8 = 11;

#[test]
fn all_threads_wait_for_the_engine_and_each_block_gets_to_its_place() {
    with_stand_in("staging::all_threads_wait_for_the_engine_and_each_block_gets_to_its_place", || {
        let engine = Engine::new().unwrap();
        let memory = DeviceBuffer::new(&engine.gpu, usize::from(BLOCKS) * BYTES).unwrap();
        let pages = Pages { count: BLOCKS.into(), bytes: BYTES, stride: BYTES as u64 };
        let cache = Cache::new(&engine.gpu, &[Layer { address: memory.address() }], pages, 1).unwrap();
        let copier = Copier::new(cache).unwrap().with_pinned_bytes_max(0);
        let (_node, mapped) = arena_of(Geometry::fit(BYTES as u64, 36 << 20).unwrap(), u32::MAX);
        let mut slots: Vec<_> = (0..BLOCKS).map(|slot| mapped.write(SlotIndex(slot.into())).unwrap()).collect();
        let rows = || (0..BLOCKS).map(|page| Row::new(0, &[page.into()]));

        for page in 0..BLOCKS {
            memory.fill(usize::from(page) * BYTES, BYTES, page + 1, &engine.stream).unwrap();
        }
        let mut stored: Vec<_> = rows().zip(slots.iter_mut().map(|slot| &mut **slot)).collect();
        copier.store(&mapped, &mut stored, Some(engine.ready().unwrap().as_engine())).unwrap();

        memory.fill(0, usize::from(BLOCKS) * BYTES, 99, &engine.stream).unwrap();
        let reversed: Vec<_> = rows().zip(slots.iter().rev().map(|slot| &**slot)).collect();
        copier.load(&mapped, &reversed, Some(engine.ready().unwrap().as_engine())).unwrap();
        engine.stream.synchronize().unwrap();

        let mut found = vec![0; BYTES];
        for page in 0..BLOCKS {
            memory.read(usize::from(page) * BYTES, &mut found).unwrap();
            assert!(found == vec![BLOCKS - page; BYTES], "page {page} begins with {}", found[0]);
        }
        assert_eq!(copier.pinned_bytes(&mapped), 0);
    });
}
