//! Registering the arena: in the background, only what is there, and only while the region lives.

use std::thread;

use weft_attach::{Geometry, Region, SlotIndex};
use weft_gpu::DeviceBuffer;
use weft_gpu_driver::control::Control;
use weft_gpu_driver::stand_in::with_stand_in;
use weft_types::Checksum;

use crate::engine::{self, Engine, PAGE_BYTES, block, row, value};

const MIB: u64 = 1 << 20;

#[test]
fn no_copy_waits_while_the_arena_is_pinned() {
    with_stand_in("pins::no_copy_waits_while_the_arena_is_pinned", || {
        let control = Control::of_this_process();
        let engine = Engine::new().unwrap();
        let copier = engine.copier().unwrap();
        let (node, mapped) = engine::arena();
        control.hold("cuMemHostRegister_v2");
        let rows = [(row([1, 2]), engine::stored(&node, &mapped, 1).remove(0))];
        copier.load(&mapped, &rows, None).unwrap();
        while control.held() == 0 {
            thread::yield_now();
        }
        let mut slot = mapped.write(SlotIndex(1)).unwrap();
        copier.store(&mapped, &mut [(row([1, 2]), &mut slot)], None).unwrap();
        assert_eq!(*slot, *block(0));
        copier.load(&mapped, &rows, None).unwrap();
        assert_eq!((control.held(), control.alive().registrations), (1, 0), "the driver has not answered yet");
        control.hold("");
        assert!(copier.pin(&mapped));
    });
}

#[test]
fn only_memory_that_the_node_has_populated_is_pinned_and_a_little_at_a_time() {
    with_stand_in("pins::only_memory_that_the_node_has_populated_is_pinned_and_a_little_at_a_time", || {
        let control = Control::of_this_process();
        let engine = Engine::new().unwrap();
        let copier = engine.copier().unwrap();
        let geometry = Geometry::fit(32 * MIB, 256 * MIB).unwrap();
        let (node, mapped) = engine::arena_of(geometry, 4);
        let pinned = || {
            assert!(copier.pin(&mapped));
            control.alive().registrations
        };
        assert_eq!((pinned(), pinned()), (2, 2), "pieces of 64 MiB, once");
        node.populate(SlotIndex(4), 3).unwrap();
        assert_eq!(pinned(), 3, "half of the last piece is not there yet");
        node.populate(SlotIndex(7), 1).unwrap();
        assert_eq!(pinned(), 4);
        let cost = control.cost();
        assert_eq!(cost.faulted_pages, 0);
        assert!(cost.longest_registration_ns < 10e6, "others wait for the driver's lock: {cost:?}");
    });
}

#[test]
fn pinning_ends_at_its_limit_and_before_the_gpu_is_full() {
    with_stand_in("pins::pinning_ends_at_its_limit_and_before_the_gpu_is_full", || {
        let engine = Engine::new().unwrap();
        let arena = || engine::arena_of(Geometry::fit(32 * MIB, 256 * MIB).unwrap(), u32::MAX);
        let copier = engine.copier().unwrap().with_pinned_bytes_max(200 * MIB);
        let (_node, first) = arena();
        assert!(copier.pin(&first));
        assert_eq!(copier.pinned_bytes(&first), 192 * MIB);

        let taken = engine.gpu.free_bytes().unwrap() - 256 * MIB;
        let _model = DeviceBuffer::new(&engine.gpu, usize::try_from(taken).unwrap()).unwrap();
        let (_node, second) = arena();
        assert!(copier.pin(&second));
        assert_eq!(copier.pinned_bytes(&second), 64 * MIB);
    });
}

#[test]
fn a_rank_pins_its_part_of_each_slot() {
    with_stand_in("pins::a_rank_pins_its_part_of_each_slot", || {
        let control = Control::of_this_process();
        let engine = Engine::new().unwrap();
        let copier = engine.copier().unwrap();
        let geometry = Geometry::fit(8 * MIB, 64 * MIB).unwrap();
        let (node, _) = engine::arena_of(geometry, u32::MAX);
        let writable = node.writable().unwrap().try_clone_to_owned().unwrap();
        let part = Region::open_part(geometry, 2 * MIB..3 * MIB, &writable, &node.readable().unwrap()).unwrap();
        assert!(copier.pin(&part));
        let cost = control.cost();
        assert_eq!(control.alive().registrations, 8);
        assert!((cost.registering_ns - 8.0 * cost.longest_registration_ns).abs() < 1.0);
        assert!((cost.longest_registration_ns - 0.1 * MIB as f64).abs() < 1.0, "{cost:?}");
    });
}

#[test]
fn a_copier_keeps_no_memory_from_the_next_daemon() {
    with_stand_in("pins::a_copier_keeps_no_memory_from_the_next_daemon", || {
        let control = Control::of_this_process();
        let engine = Engine::new().unwrap();
        let copier = engine.copier().unwrap();
        let (node, mapped) = engine::arena();
        let geometry = node.geometry();
        let contract = Checksum::from_u64(1);
        drop(node.journal(contract).unwrap());
        assert!(copier.pin(&mapped));
        let kept = node.writable().unwrap().try_clone_to_owned().unwrap();
        let rows = [(row([1, 2]), engine::stored(&node, &mapped, 1).remove(0))];
        copier.load(&mapped, &rows, None).unwrap();
        assert_eq!(engine.page(0, 2).unwrap(), [value(0, 0, 1); PAGE_BYTES]);
        drop((node, mapped));
        assert_eq!(control.alive().registrations, 1, "a block of it is in use");
        drop(rows);

        let (next, _journal) = Region::adopt(&kept, geometry, contract).unwrap();
        drop(kept);
        // Returns when the last mapping from before is gone, which is after it was unregistered.
        next.await_earlier_lives().unwrap();
        assert_eq!((control.alive().registrations, control.alive().misuses), (0, 0));
        assert!(copier.pin(&next));
    });
}

#[test]
fn copiers_of_one_region_share_its_registration() {
    with_stand_in("pins::copiers_of_one_region_share_its_registration", || {
        let control = Control::of_this_process();
        let first = Engine::new().unwrap();
        let second = Engine::new().unwrap();
        let leaving = first.copier().unwrap();
        let staying = second.copier().unwrap();
        let (node, mapped) = engine::arena();
        assert!(leaving.pin(&mapped) && staying.pin(&mapped));
        drop((leaving, first));
        assert_eq!(control.alive().registrations, 1);
        let rows = [(row([1, 2]), engine::stored(&node, &mapped, 1).remove(0))];
        staying.load(&mapped, &rows, None).unwrap();
        assert_eq!(second.page(0, 2).unwrap(), [value(0, 0, 1); PAGE_BYTES]);
        drop((rows, staying, second, node, mapped));
        engine::await_end(&control);
        assert_eq!(control.alive().misuses, 0);
    });
}
