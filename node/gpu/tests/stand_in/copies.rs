//! Copies in both directions, batched and single, from pinned slots and through the buffer.

use weft_attach::SlotIndex;
use weft_gpu::{CacheError, Copier, GpuError, Layer, Pages, Row};
use weft_gpu_driver::control::Control;
use weft_gpu_driver::stand_in::with_stand_in;

use crate::engine::{self, Engine, LAYERS, PAGE_BYTES, RATIO, ROW_BYTES, block, row, value};

const ROWS: [[u32; RATIO]; 3] = [[4, 5], [9, 2], [0, 15]];

fn there_and_back(batches: bool, pin: bool) {
    let control = Control::of_this_process();
    control.pretend(if batches { 12_080 } else { 12_070 }, 2);
    let before = control.alive();
    let engine = Engine::new().unwrap();
    let copier = engine.copier().unwrap();
    let (node, mapped) = engine::arena();
    if pin {
        assert!(copier.pin(&mapped));
    } else {
        // As with confidential computing, where memory cannot be registered.
        control.fail("cuMemHostRegister_v2", 1, 801);
        assert!(!copier.pin(&mapped));
    }
    let blocks = engine::stored(&node, &mapped, ROWS.len());
    copier.load(&mapped, &ROWS.map(row).into_iter().zip(blocks).collect::<Vec<_>>(), None).unwrap();
    for (number, pages) in ROWS.iter().enumerate() {
        for (layer, at) in (0..LAYERS).flat_map(|layer| [(layer, 0), (layer, 1)]) {
            assert_eq!(engine.page(layer, pages[at]).unwrap(), [value(number, layer, at); PAGE_BYTES]);
        }
    }
    // Other pages are unchanged.
    assert_eq!(engine.page(1, 8).unwrap(), [0; PAGE_BYTES]);

    let mut slots: Vec<_> = (3..6).map(|slot| mapped.write(SlotIndex(slot)).unwrap()).collect();
    let mut rows: Vec<(Row, &mut [u8])> =
        ROWS.map(row).into_iter().zip(slots.iter_mut().map(|slot| &mut **slot)).collect();
    copier.store(&mapped, &mut rows, None).unwrap();
    for (number, slot) in slots.iter().enumerate() {
        assert_eq!(**slot, *block(number), "block {number}");
    }
    assert_eq!(control.alive().batches > before.batches, batches);
    drop((slots, copier, engine, node, mapped));
    engine::await_end(&control);
}

#[test]
fn blocks_go_there_and_back_in_batches() {
    with_stand_in("copies::blocks_go_there_and_back_in_batches", || there_and_back(true, true));
}

#[test]
fn blocks_go_there_and_back_one_by_one() {
    with_stand_in("copies::blocks_go_there_and_back_one_by_one", || there_and_back(false, true));
}

#[test]
fn blocks_go_there_and_back_where_nothing_can_be_pinned() {
    with_stand_in("copies::blocks_go_there_and_back_where_nothing_can_be_pinned", || {
        there_and_back(true, false);
        there_and_back(false, false);
    });
}

#[test]
fn part_of_a_block_leaves_the_rest_of_it() {
    with_stand_in("copies::part_of_a_block_leaves_the_rest_of_it", || {
        let engine = Engine::new().unwrap();
        let copier = engine.copier().unwrap();
        let (_node, mapped) = engine::arena();
        let second = Row::new(1, &[6]);
        copier.load(&mapped, &[(second.clone(), block(0))], None).unwrap();
        assert_eq!(engine.page(2, 6).unwrap(), [value(0, 2, 1); PAGE_BYTES]);
        let mut bytes = vec![7; ROW_BYTES];
        copier.store(&mapped, &mut [(second, &mut bytes)], None).unwrap();
        assert_eq!(bytes[..PAGE_BYTES], [7; PAGE_BYTES]);
        assert_eq!(bytes[PAGE_BYTES..2 * PAGE_BYTES], [value(0, 0, 1); PAGE_BYTES]);
    });
}

#[test]
fn invalid_pages_and_blocks_are_refused_before_anything_is_copied() {
    with_stand_in("copies::invalid_pages_and_blocks_are_refused_before_anything_is_copied", || {
        let engine = Engine::new().unwrap();
        let copier = engine.copier().unwrap();
        let (_node, mapped) = engine::arena();
        let load = |row: Row, bytes: usize| copier.load(&mapped, &[(row, vec![1_u8; bytes])], None);
        let refused =
            |outcome| matches!(outcome, Err(GpuError::Cache(CacheError::Row { .. } | CacheError::Block { .. })));
        assert!(refused(load(row([16, 0]), ROW_BYTES)));
        assert!(refused(load(Row::new(1, &[1, 2]), ROW_BYTES)));
        assert!(refused(load(row([1, 2]), ROW_BYTES - 1)));
        assert!(refused(copier.store(&mapped, &mut [(row([1, 2]), &mut vec![0; ROW_BYTES + 1])], None)));

        // Caches that are invalid: in host memory, with one page too many, and with none.
        let own = [0_u8; 8];
        let host = Layer { address: own.as_ptr().expose_provenance() as u64 };
        let device = Layer { address: engine.layers[0].address() };
        let cache = |layer, count| {
            let pages = Pages { count, bytes: PAGE_BYTES, stride: 1024 };
            weft_gpu::Cache::new(&engine.gpu, &[layer], pages, RATIO).map(Copier::new)
        };
        assert!(matches!(cache(host, 1), Err(GpuError::Cache(CacheError::Memory { .. }))));
        assert!(matches!(cache(device, 17), Err(GpuError::Cache(CacheError::Memory { .. }))));
        assert!(matches!(cache(device, 0), Err(GpuError::Cache(CacheError::Sizes { .. }))));
        assert!(cache(device, 16).is_ok());
    });
}
