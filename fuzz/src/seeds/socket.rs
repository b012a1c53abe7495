//! Messages between engines and nodes on their socket.

use weft_attach::{
    AttachmentId, Back, Commit, CommitSlot, Counts, Describe, Described, DescribedRow, Description, Geometry, Hello,
    Identified, Identify, Identity, InTiers, Load, LoadAfter, Loaded, LoadedAfter, LoadedSlot, LoadedUsable, Mismatch,
    Profile, Recall, Reserve, Reserved, ReservedBlock, Serving, SlotIndex, SlotRef, Source, ToEngine, ToNode,
    UnidentifiedReason, Welcome,
};
use weft_types::{BlockHash, Checksum, Incarnation, Owner};

use super::Seed;
use super::log::{contract, endpoint};

pub(crate) fn seeds() -> Vec<Seed> {
    let block = BlockHash::from_bytes([0x11; 32]);
    let slot = SlotRef { slot: SlotIndex(5), generation: 300 };
    let hello = Hello {
        version: 1,
        endpoint: endpoint().id,
        incarnation: Incarnation::new(3),
        url: "http://h".to_owned(),
        contract: contract(),
    };
    let welcome = Welcome {
        version: 1,
        node: super::log::node().id,
        incarnation: Incarnation::new(2),
        attachment: AttachmentId(4),
        geometry: Geometry { block_bytes: 300, slot_bytes: 4096, slots: 512 },
    };
    let owner = Owner::from_bytes([0xbb; 8]);
    let commit = Commit { slots: vec![CommitSlot { slot, checksum: Some(Checksum::from_u64(7)) }] };
    let loaded = Loaded { blocks: vec![LoadedSlot { slot, source: Source::Peer }] };
    let usable = LoadedUsable { blocks: loaded.blocks.clone(), tails: loaded.blocks.clone(), matched: 2 };
    let reserved = Reserved { blocks: vec![ReservedBlock::Slot(slot), ReservedBlock::Present, ReservedBlock::Full] };
    let identity = Identity { digest: "d".into(), settings: [("k".into(), "v".into())].into(), may_inherit: true };
    let counts = Counts { unidentified: [(UnidentifiedReason::Media, 2)].into(), ..Counts::default() };
    let serving = Serving { incarnation: Incarnation::new(3), url: "http://h".into(), models: vec!["m".into()] };
    let description = Description { block, parent: Some(block), position: 1, content: b"tokens".as_slice().into() };
    let row = DescribedRow { row: 5, block: Some((description.clone(), InTiers { host: true, disk: false })) };
    vec![
        to_node("hello", &ToNode::Hello(Box::new(hello))),
        to_node("reserve", &ToNode::Reserve(Reserve { blocks: vec![block], owner })),
        to_node("commit", &ToNode::Commit(commit)),
        to_node("load", &ToNode::Load(Load { blocks: vec![block], deadline_us: 250, owner })),
        to_node("identify", &ToNode::Identify(Identify { number: 1, identity, inherits: Some(true), lineage: None })),
        to_node("checked", &ToNode::Checked(weft_attach::Checked { block, mismatch: Some("differs".into()) })),
        to_engine("verdicts", &ToEngine::Verdicts(weft_attach::Verdicts { wrong: vec![7], ..Default::default() })),
        to_node("counts", &ToNode::Counts(counts)),
        to_node("mismatch", &ToNode::Mismatch(Mismatch { description: "differs".into() })),
        to_node("serving", &ToNode::Serving(serving)),
        to_engine("identified", &ToEngine::Identified(Identified { number: 1, inherits: true, inherited: None })),
        to_node("load-usable", &ToNode::LoadUsable(Load { blocks: vec![block], deadline_us: 250, owner })),
        to_node(
            "load-after",
            &ToNode::LoadAfter(LoadAfter { load: Load { blocks: vec![block], deadline_us: 250, owner }, skip: 1 }),
        ),
        to_engine(
            "loaded-after",
            &ToEngine::LoadedAfter(LoadedAfter {
                hit: usable.clone(),
                stored: 1,
                has_room: true,
                wants_backing: true,
                needs_backing: true,
            }),
        ),
        to_node(
            "load-within",
            &ToNode::LoadWithin(weft_attach::LoadWithin {
                after: LoadAfter { load: Load { blocks: vec![block], deadline_us: 250, owner }, skip: 1 },
                ends: vec![weft_attach::InnerEnd { tokens: 80, hash: block }],
                had_tokens: 64,
            }),
        ),
        to_engine("chosen-layout", &ToEngine::ChosenLayout(weft_attach::ChosenLayout { is_newest: true })),
        to_engine("loaded-usable", &ToEngine::LoadedUsable(usable)),
        to_node("describe", &ToNode::Describe(Describe { scope: [3; 32], after: 9, blocks: vec![description] })),
        to_engine("described", &ToEngine::Described(Described { rows: vec![row], version: 10, is_complete: true })),
        to_node("profile", &ToNode::Profile(Profile { device_blocks: 9, extends_loads: true, reads_need: true })),
        to_node("back", &ToNode::Back(Back { blocks: vec![block], owner })),
        to_engine("recall", &ToEngine::Recall(Recall { blocks: vec![block] })),
        to_engine("welcome", &ToEngine::Welcome(welcome)),
        to_engine("reserved", &ToEngine::Reserved(reserved)),
        to_engine("loaded", &ToEngine::Loaded(loaded)),
    ]
}

fn to_node(name: &'static str, message: &ToNode) -> Seed {
    let (kind, bytes) = message.encode();
    seed(name, kind as u16, &bytes)
}

fn to_engine(name: &'static str, message: &ToEngine) -> Seed {
    let (kind, bytes) = message.encode();
    seed(name, kind as u16, &bytes)
}

/// The target reads the kind from the first bytes.
fn seed(name: &'static str, kind: u16, bytes: &[u8]) -> Seed {
    Seed { target: "engine_socket", name, bytes: [&kind.to_le_bytes(), bytes].concat() }
}
