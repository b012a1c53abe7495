//! Tests of a link. The test plays the daemon.

use weft_attach::{
    Committed, Detach, FrameWriter, Geometry, Load, Loaded, LoadedSlot, Reserve, Reserved, SlotIndex, Source, Touch,
    VERSION,
};
use weft_types::{BlockHash, Incarnation, Owner};

use super::*;
use crate::replace::replace;
use crate::store::{Fill, Stored, extend, store};

const LONG: Duration = Duration::from_secs(60);
const BLOCK: BlockHash = BlockHash::from_bytes([7; 32]);
const SLOT: SlotRef = SlotRef { slot: SlotIndex(3), generation: 5 };
const DETACH: ToNode = ToNode::Detach(Detach {});

struct Daemon {
    requests: FrameReader<SocketReader>,
    answers: FrameWriter,
    _region: Arc<Region>,
}

impl Daemon {
    fn with_engine() -> (Arc<Link>, Self) {
        Self::with_blocks_of(100)
    }

    fn with_blocks_of(block_bytes: u64) -> (Arc<Link>, Self) {
        Self::of_version(VERSION, block_bytes)
    }

    fn of_version(version: u16, block_bytes: u64) -> (Arc<Link>, Self) {
        let geometry = Geometry { block_bytes, slot_bytes: block_bytes.next_multiple_of(4096), slots: 8 };
        let region = Region::create("weft-test", geometry).unwrap();
        let writable = region.writable().unwrap().try_clone_to_owned().unwrap();
        let opened = Region::open(geometry, &writable, &region.readable().unwrap()).unwrap();
        let node = "node".parse().unwrap();
        let incarnation = Incarnation::new(1);
        let welcome = Welcome { version, node, incarnation, attachment: AttachmentId(1), geometry };
        let (here, there) = UnixStream::pair().unwrap();
        let link = Link::begin(&Arc::default(), split(there).unwrap(), welcome, opened);
        let (read, write) = split(here).unwrap();
        (link, Self { requests: FrameReader::new(read), answers: FrameWriter::new(write), _region: region })
    }

    async fn receive(&mut self) -> (ToNode, u32) {
        let frame = self.requests.read().await.unwrap();
        (ToNode::decode(frame.kind, &frame.message).unwrap().unwrap(), frame.call)
    }

    async fn answer(&mut self, answer: &ToEngine, call: u32) {
        self.answers.push(&answer.frame(call));
        self.answers.flush().await.unwrap();
    }
}

fn granted_slot() -> ToEngine {
    ToEngine::Reserved(Reserved { blocks: vec![ReservedBlock::Slot(SLOT), ReservedBlock::Full] })
}

fn given_up() -> ToNode {
    ToNode::Commit(Commit { slots: vec![CommitSlot { slot: SLOT, checksum: None }] })
}

#[tokio::test]
async fn an_answer_whose_caller_is_gone_is_undone() {
    let (link, mut daemon) = Daemon::with_engine();
    let load = ToNode::Load(Load { blocks: vec![BLOCK], deadline_us: 1, owner: Owner::NOBODY });
    let loaded = ToEngine::Loaded(Loaded { blocks: vec![LoadedSlot { slot: SLOT, source: Source::Host }] });
    let reserve = ToNode::Reserve(Reserve { blocks: vec![BLOCK; 2], owner: Owner::NOBODY });
    let released = ToNode::Release(Release { slots: vec![SLOT] });
    for (request, answer, undone) in [(load, loaded, released), (reserve, granted_slot(), given_up())] {
        let lost = link.start_call(&request).unwrap();
        let next = link.start_call(&DETACH).unwrap();
        let (received, call) = daemon.receive().await;
        assert_eq!(received, request);
        daemon.answer(&answer, call).await;
        let (_, call) = daemon.receive().await;
        daemon.answer(&ToEngine::Detach(Detach {}), call).await;
        // Answers arrive in order, so the first one has arrived, too.
        assert!(next.within(LONG).await.is_some());
        drop(lost);
        // Slots are given back before the next message is sent.
        link.send(&ToNode::Touch(Touch { blocks: Vec::new() }));
        assert_eq!(daemon.receive().await.0, undone);
        assert!(matches!(daemon.receive().await.0, ToNode::Touch(_)));
    }
}

#[tokio::test]
async fn a_reservation_is_given_back_when_its_commit_cannot_be_sent() {
    let (link, mut daemon) = Daemon::with_engine();
    let mut others = Vec::new();
    let mut fill = |_, slot: &mut [u8]| {
        slot.fill(1);
        // Uses up all calls that may be in flight.
        others.extend(std::iter::from_fn(|| link.start_call(&DETACH)));
    };
    let mut fill = Fill::Each(&mut fill);
    let request = crate::store::of(Owner::NOBODY);
    let numbers = weft_numbers::Numbers::default();
    let storing = store(&link, &request, &[BLOCK, BLOCK], &mut fill, &numbers, LONG);
    let serving = async {
        let (_, call) = daemon.receive().await;
        daemon.answer(&granted_slot(), call).await;
    };
    let (stored, ()) = tokio::join!(storing, serving);
    assert_eq!(stored, Stored { refused: 2, ..Stored::default() });
    link.send(&ToNode::Touch(Touch { blocks: Vec::new() }));
    let next = loop {
        match daemon.receive().await.0 {
            ToNode::Detach(_) => {}
            other => break other,
        }
    };
    assert_eq!(next, given_up());
}

#[tokio::test]
async fn no_more_is_stored_than_was_committed_whatever_the_daemon_says() {
    let (link, mut daemon) = Daemon::with_engine();
    let mut fill = |_, slot: &mut [u8]| slot.fill(1);
    let mut fill = Fill::Each(&mut fill);
    let request = crate::store::of(Owner::NOBODY);
    let numbers = weft_numbers::Numbers::default();
    let storing = store(&link, &request, &[BLOCK, BLOCK], &mut fill, &numbers, LONG);
    let serving = async {
        let (_, call) = daemon.receive().await;
        daemon.answer(&granted_slot(), call).await;
        let (_, call) = daemon.receive().await;
        daemon.answer(&ToEngine::Committed(Committed { blocks: 3 }), call).await;
    };
    let (stored, ()) = tokio::join!(storing, serving);
    assert_eq!(stored, Stored { stored: 1, refused: 1, ..Stored::default() });
}

#[tokio::test]
async fn a_prompt_that_is_longer_than_the_memory_keeps_its_front() {
    // Two blocks per batch.
    let (link, mut daemon) = Daemon::with_blocks_of(32 << 20);
    let blocks: Vec<_> = (0..10).map(|byte| BlockHash::from_bytes([byte; 32])).collect();
    let mut fill = |_, slot: &mut [u8]| slot.fill(1);
    let mut fill = Fill::Each(&mut fill);
    let request = crate::store::of(Owner::NOBODY);
    let numbers = weft_numbers::Numbers::default();
    let storing = store(&link, &request, &blocks, &mut fill, &numbers, LONG);
    let serving = async {
        let mut slots = (0..8).map(|slot| SlotRef { slot: SlotIndex(slot), generation: 1 });
        let mut ordered = Vec::new();
        while ordered.last() != Some(&8) {
            let (request, call) = daemon.receive().await;
            let answer = match request {
                ToNode::Reserve(reserve) => {
                    let blocks = slots.by_ref().take(reserve.blocks.len()).map(ReservedBlock::Slot).collect();
                    ToEngine::Reserved(Reserved { blocks })
                }
                ToNode::Commit(_) => ToEngine::Committed(Committed { blocks: 2 }),
                ToNode::Touch(touch) => {
                    ordered.push(touch.blocks.len());
                    continue;
                }
                other => panic!("{other:?}"),
            };
            daemon.answer(&answer, call).await;
        }
        ordered
    };
    let (stored, ordered) = tokio::join!(storing, serving);
    assert_eq!(stored, Stored { stored: 8, refused: 2, ..Stored::default() });
    assert_eq!(ordered, [2, 4, 6, 8], "before the next batch needs room");
}

#[tokio::test]
async fn a_prompt_that_is_stored_piece_by_piece_keeps_its_front() {
    let (link, mut daemon) = Daemon::with_engine();
    let blocks: Vec<_> = (0..10).map(|byte| BlockHash::from_bytes([byte; 32])).collect();
    assert_eq!(extend(&link, 4, 2, || &blocks[..2]), 4);
    assert_eq!(daemon.receive().await.0, ToNode::Touch(Touch { blocks: blocks[..2].to_vec() }));
    assert_eq!(extend(&link, 10, 8, || &blocks[..8]), 8, "there are no more slots");
    let _answer = link.start_call(&DETACH).unwrap();
    assert_eq!(daemon.receive().await.0, DETACH, "the chain does not grow, so it is not put in order");
}

#[tokio::test]
async fn replacing_a_block_waits_for_other_writers_of_it() {
    let (link, mut daemon) = Daemon::with_engine();
    let replacing = replace(&link, Owner::NOBODY, &BLOCK, &[1; 100], LONG);
    let serving = async {
        let mut answers = [
            ToEngine::Reserved(Reserved { blocks: vec![ReservedBlock::Present] }),
            // Another process is still writing the block.
            ToEngine::Loaded(Loaded { blocks: Vec::new() }),
            ToEngine::Reserved(Reserved { blocks: vec![ReservedBlock::Slot(SLOT)] }),
            ToEngine::Committed(Committed { blocks: 1 }),
        ]
        .into_iter();
        let mut replaces = 0;
        while !answers.as_slice().is_empty() {
            match daemon.receive().await {
                (ToNode::Replace(_), _) => replaces += 1,
                (ToNode::Touch(_), _) => {}
                (_, call) => daemon.answer(&answers.next().unwrap(), call).await,
            }
        }
        replaces
    };
    assert_eq!(tokio::join!(replacing, serving), (true, 2));
}

#[tokio::test]
async fn a_closed_link_sends_nothing_and_leaves_the_device_tier_to_the_next() {
    let (link, _daemon) = Daemon::with_engine();
    link.closed().cancel();
    link.state.device.lock().change(&[BLOCK], &[]);
    assert!(!link.send(&ToNode::Touch(Touch { blocks: Vec::new() })));
    assert!(link.start_call(&DETACH).is_none());
    assert_eq!(link.state.device.lock().take().len(), 1);
}

#[tokio::test]
async fn a_message_that_is_too_long_is_not_sent() {
    let (link, mut daemon) = Daemon::with_engine();
    assert!(link.start_call(&ToNode::Touch(Touch { blocks: vec![BLOCK; 1 << 15] })).is_none());
    let _answer = link.start_call(&DETACH).unwrap();
    assert_eq!(daemon.receive().await.0, DETACH);
}

#[tokio::test]
async fn slots_that_are_given_back_may_take_several_messages() {
    const PINS: usize = 200_000;
    let (link, mut daemon) = Daemon::with_engine();
    for _ in 0..PINS {
        link.release(SlotRef { slot: SlotIndex(u32::MAX), generation: u32::MAX });
    }
    let mut received = 0;
    while received < PINS {
        let ToNode::Release(released) = daemon.receive().await.0 else { panic!("no other message was sent") };
        received += released.slots.len();
    }
}

#[tokio::test]
async fn an_extended_load_outlasts_its_deadline_only_while_the_daemon_shows_life() {
    const DEADLINE: Duration = Duration::from_secs(1);
    let load = async |extends_loads, shows_life| {
        let (link, mut daemon) = Daemon::with_engine();
        link.state.profile.lock().extends_loads = extends_loads;
        let request = ToNode::Load(Load { blocks: vec![BLOCK], deadline_us: 1, owner: Owner::NOBODY });
        let serving = async {
            let (_, call) = daemon.receive().await;
            for _ in 0..40 {
                tokio::time::sleep(DEADLINE / 20).await;
                if shows_life {
                    daemon.answer(&ToEngine::Loading(weft_attach::Loading {}), 0).await;
                }
            }
            daemon.answer(&ToEngine::Loaded(Loaded { blocks: Vec::new() }), call).await;
        };
        tokio::join!(link.load(&request, DEADLINE), serving).0.is_some()
    };
    assert_eq!(tokio::join!(load(true, true), load(true, false), load(false, true)), (true, false, false));
}

#[tokio::test]
async fn a_daemon_of_an_earlier_release_gets_a_profile_that_it_can_read() {
    let profile = Profile { device_blocks: 9, extends_loads: true, reads_need: true };
    for (version, reads_need) in [(8, false), (9, true)] {
        let (link, mut daemon) = Daemon::of_version(version, 4096);
        *link.state.profile.lock() = profile;
        link.send_profile();
        assert_eq!(daemon.receive().await.0, ToNode::Profile(Profile { reads_need, ..profile }));
    }
}
