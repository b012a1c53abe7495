//! What the layouts of real models cost to copy, compared with the link (`weft_gpu_driver::cost`).

use weft_attach::{Geometry, SlotIndex};
use weft_gpu::{Cache, Copier, DeviceBuffer, Gpu, Layer, Pages, Row};
use weft_gpu_driver::control::Control;
use weft_gpu_driver::stand_in::with_stand_in;

use crate::engine::arena_of;

/// Llama-3.1-70B on one of 8 GPUs: 80 layers, one head of 128 for keys and values in bfloat16.
const LAYERS: usize = 80;
const TOKEN_BYTES: usize = 2 * 128 * 2;
/// Tokens of a weft block.
const BLOCK: usize = 64;
const BLOCKS: u32 = 4;

/// Speed of loads and stores, as shares of the link's, for pages of this many tokens. The layers of a page are side by
/// side, or each layer has its own memory.
fn speeds(page_tokens: usize, side_by_side: bool) -> (f64, f64) {
    let control = Control::of_this_process();
    let gpu = Gpu::open(0).unwrap();
    let ratio = BLOCK / page_tokens;
    let page = page_tokens * TOKEN_BYTES;
    // Twice as many pages as are used, so that those of a block are apart.
    let count = 2 * ratio * BLOCKS as usize;
    let memory = DeviceBuffer::new(&gpu, LAYERS * count * page).unwrap();
    let (stride, between) = if side_by_side { (LAYERS * page, page) } else { (page, count * page) };
    let layers: Vec<_> = (0..LAYERS).map(|at| Layer { address: memory.address() + (at * between) as u64 }).collect();
    let pages = Pages { count: u32::try_from(count).unwrap(), bytes: page, stride: stride as u64 };
    let copier = Copier::new(Cache::new(&gpu, &layers, pages, ratio).unwrap()).unwrap();

    let bytes = copier.cache().row_bytes() as u64;
    let (_node, mapped) = arena_of(Geometry::fit(bytes, 32 << 20).unwrap(), u32::MAX);
    assert!(copier.pin(&mapped));
    let rows = || {
        (0..BLOCKS).map(|block| {
            let first = 2 * block * u32::try_from(ratio).unwrap();
            Row { layout: 0, pages: (0..u32::try_from(ratio).unwrap()).map(|at| Some(first + 2 * at)).collect() }
        })
    };
    let _before = control.cost();
    let slots: Vec<_> = (0..BLOCKS).map(|slot| mapped.read(SlotIndex(slot)).unwrap()).collect();
    copier.load(&mapped, &rows().zip(slots).collect::<Vec<_>>(), None).unwrap();
    let loads = control.cost().of_link();
    let mut slots: Vec<_> = (0..BLOCKS).map(|slot| mapped.write(SlotIndex(slot)).unwrap()).collect();
    copier.store(&mapped, &mut rows().zip(slots.iter_mut().map(|slot| &mut **slot)).collect::<Vec<_>>(), None).unwrap();
    (loads, control.cost().of_link())
}

#[test]
fn pages_of_a_block_with_their_layers_side_by_side_are_copied_at_the_speed_of_the_link() {
    with_stand_in(
        "layouts::pages_of_a_block_with_their_layers_side_by_side_are_copied_at_the_speed_of_the_link",
        || {
            let (load, store) = speeds(BLOCK, true);
            assert!(load > 0.99 && store > 0.99, "{load:.3} {store:.3}");
            // Neither large pages nor layers side by side are enough alone.
            assert!(speeds(BLOCK, false).0 < 0.9);
            assert!(speeds(16, true).0 < 0.2);
        },
    );
}
