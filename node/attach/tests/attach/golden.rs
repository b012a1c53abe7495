//! Bytes of the engine socket's messages: hex on the left, meaning on the right. A change here is a change of protocol.

#![expect(clippy::unwrap_used, reason = "a helper of tests that cannot go on fails the test")]

use weft_attach::{
    AttachmentId, Back, Commit, CommitSlot, Committed, Counts, Describe, Described, DescribedRow, Description, Detach,
    DeviceChanged, Draining, Geometry, Hello, Identified, Identify, Identity, InTiers, Join, Load, LoadAfter, Loaded,
    LoadedAfter, LoadedSlot, LoadedUsable, Loading, Mismatch, Off, Prefill, Profile, Recall, Refused, Release, Replace,
    Reserve, Reserved, ReservedBlock, Revise, Serving, ServingQuery, SlotIndex, SlotRef, Source, ToEngine, ToNode,
    Touch, UnidentifiedReason, Welcome, Withdraw,
};
use weft_types::{BlockHash, Checksum, Contract, Incarnation, ModelKey, Owner, Part};

fn hash(byte: u8) -> BlockHash {
    BlockHash::from_bytes([byte; 32])
}

fn slot(slot: u32, generation: u32) -> SlotRef {
    SlotRef { slot: SlotIndex(slot), generation }
}

/// Joins the hex digits in front of each comment.
fn bytes(golden: &str) -> Vec<u8> {
    let digits = golden.lines().map(|line| line.split("--").next().unwrap_or_default());
    hex::decode(digits.flat_map(|line| line.chars().filter(char::is_ascii_hexdigit)).collect::<String>()).unwrap()
}

fn to_node(message: &ToNode, kind: u16, golden: &str) {
    let (encoded_kind, encoded) = message.encode();
    assert_eq!((encoded_kind as u16, hex::encode(&encoded)), (kind, hex::encode(bytes(golden))), "{message:?}");
    assert_eq!(ToNode::decode(kind, &encoded).unwrap().as_ref(), Some(message));
}

fn to_engine(message: &ToEngine, kind: u16, golden: &str) {
    let (encoded_kind, encoded) = message.encode();
    assert_eq!((encoded_kind as u16, hex::encode(&encoded)), (kind, hex::encode(bytes(golden))), "{message:?}");
    assert_eq!(ToEngine::decode(kind, &encoded).unwrap().as_ref(), Some(message));
}

#[test]
fn handshake() {
    let model_key = ModelKey { model: "m".into(), revision: "r".into(), layout: "l".into(), ..ModelKey::default() };
    let hello = Hello {
        version: 1,
        endpoint: "e1".parse().unwrap(),
        incarnation: Incarnation::new(3),
        url: "http://h".into(),
        contract: Contract { aliases: vec!["a".into()], ..Contract::of_one_rank(model_key, 1000) },
    };
    to_node(
        &ToNode::Hello(Box::new(hello)),
        1,
        "01                  -- version
         02 6531             -- endpoint 'e1'
         03                  -- incarnation
         08 687474703a2f2f68 -- url 'http://h'
         01 6d  01 72  00  00  01 6c  40  -- model key: model, revision, adapter, salt, layout, 64 tokens
         01 fbe803 01 00     -- one part of 1000 bytes, read and written by rank 0
         01 01 61            -- one alias, 'a'
         00 00               -- digests unknown",
    );
    let geometry = Geometry { block_bytes: 1000, slot_bytes: 4096, slots: 512 };
    let welcome = Welcome {
        version: 1,
        node: "n".parse().unwrap(),
        incarnation: Incarnation::new(2),
        attachment: AttachmentId(4),
        geometry,
    };
    to_engine(
        &ToEngine::Welcome(welcome),
        2,
        "01                   -- version
         01 6e                -- node 'n'
         02                   -- incarnation
         04                   -- attachment
         fbe803 fb0010 fb0002 -- block bytes, slot bytes, slots",
    );
    to_engine(&ToEngine::Refused(Refused { reason: "no".into(), retry: true }), 3, "02 6e6f -- reason\n 01 -- retry");
    to_node(&ToNode::Detach(Detach {}), 13, "");
    let off = Off { endpoint: "e1".parse().unwrap(), reason: "no".into() };
    to_node(&ToNode::Off(off), 18, "02 6531 -- endpoint 'e1'\n 02 6e6f -- reason");
    to_engine(&ToEngine::Detach(Detach {}), 13, "");
    to_engine(&ToEngine::Draining(Draining {}), 14, "");
}

#[test]
fn a_rank_joins() {
    let model_key = ModelKey { model: "m".into(), revision: "r".into(), layout: "l".into(), ..ModelKey::default() };
    let parts = vec![Part { bytes: 1000, ranks: vec![0] }, Part { bytes: 7, ranks: vec![1, 2] }];
    let contract = Contract { model_key, parts, ..Contract::default() };
    let join = Join { version: 1, endpoint: "e1".parse().unwrap(), rank: 2, contract };
    to_node(
        &ToNode::Join(Box::new(join)),
        15,
        "01       -- version
         02 6531  -- endpoint 'e1'
         02       -- rank
         01 6d  01 72  00  00  01 6c  40  -- model key
         02 fbe803 01 00  07 02 01 02     -- two parts, the second of ranks 1 and 2
         00 00 00 -- no alias, digests unknown",
    );
}

#[test]
fn stores() {
    let hashes = format!("40 {} {} -- 64 bytes: two hashes", "11".repeat(32), "22".repeat(32));
    let reserve = Reserve { blocks: vec![hash(0x11), hash(0x22)], owner: Owner::from_bytes([0xbb; 8]) };
    to_node(&ToNode::Reserve(reserve), 4, &format!("{hashes}\n bbbbbbbbbbbbbbbb -- owner"));
    let blocks = vec![ReservedBlock::Slot(slot(5, 300)), ReservedBlock::Present, ReservedBlock::Full];
    to_engine(
        &ToEngine::Reserved(Reserved { blocks }),
        5,
        "03 -- three answers
         00 05 fb2c01 -- slot 5, generation 300
         01 -- present
         02 -- full",
    );
    let slots = vec![
        CommitSlot { slot: slot(5, 300), checksum: Some(Checksum::from_u64(0x0102_0304_0506_0708)) },
        CommitSlot { slot: slot(6, 1), checksum: None },
    ];
    to_node(
        &ToNode::Commit(Commit { slots }),
        6,
        "02 -- two slots
         05 fb2c01 01 fd0807060504030201 -- slot, generation, checksum
         06 01 00                        -- given up",
    );
    to_engine(&ToEngine::Committed(Committed { blocks: 1 }), 7, "01 -- blocks");
    let replace = Replace { block: hash(0x11), checksum: Checksum::from_u64(0x0102_0304_0506_0708) };
    let one = format!("{} -- the hash", "11".repeat(32));
    to_node(&ToNode::Replace(replace), 17, &format!("{one}\n fd0807060504030201 -- checksum"));
}

#[test]
fn loads() {
    let one = format!("20 {} -- one hash", "11".repeat(32));
    to_node(
        &ToNode::Load(Load { blocks: vec![hash(0x11)], deadline_us: 250, owner: Owner::from_bytes([0xbb; 8]) }),
        8,
        &format!("{one}\n fa -- microseconds\n bbbbbbbbbbbbbbbb -- owner"),
    );
    let sources = [Source::Host, Source::Disk, Source::Object, Source::Peer];
    let blocks = sources.into_iter().map(|source| LoadedSlot { slot: slot(1, 2), source }).collect();
    to_engine(
        &ToEngine::Loaded(Loaded { blocks }),
        9,
        "04 -- four blocks: slot, generation, source
         010200 010201 010202 010203",
    );
    to_node(&ToNode::Release(Release { slots: vec![slot(1, 2)] }), 10, "01 01 02 -- one pin: slot, generation");
    to_node(&ToNode::Touch(Touch { blocks: vec![hash(0x11)] }), 11, &one);
    let changed = DeviceChanged { reset: true, removed: vec![], stored: vec![hash(0x11)] };
    to_node(&ToNode::DeviceChanged(changed), 12, &format!("01 -- reset\n 00 -- removed\n {one}"));
}

#[test]
fn prefill_speed() {
    to_node(&ToNode::Prefill(Prefill { tokens_per_s: 300 }), 16, "fb2c01 -- tokens a second");
}

#[test]
fn changed_weights() {
    to_node(&ToNode::Revise(Revise { revision: "r2".into() }), 19, "02 7232 -- revision");
}

#[test]
fn identities() {
    let identity = Identity { digest: "d".into(), settings: [("k".into(), "v".into())].into(), may_inherit: true };
    to_node(
        &ToNode::Identify(Identify { number: 2, identity, inherits: Some(false), lineage: None }),
        20,
        "02             -- number
         01 64          -- digest
         01 01 6b 01 76 -- one setting: name, value
         01             -- may inherit
         01 00          -- does not so far",
    );
    to_engine(
        &ToEngine::Identified(Identified { number: 2, inherits: true, inherited: None }),
        21,
        "02 01 -- number, inherits",
    );
    use UnidentifiedReason::{Adapter, Embeddings, Media, StaleCache, StreamedInput, Weights};
    let unidentified = [Weights, Adapter, Media, Embeddings, StreamedInput, StaleCache].into_iter().zip(1..).collect();
    to_node(
        &ToNode::Counts(Counts { unidentified, matches: 7, mismatches: 8, verified_tokens: 9, non_finite_blocks: 0 }),
        22,
        "06 0001 0102 0203 0304 0405 0506 -- six reasons, each with its requests
         07 08 09                         -- matches, mismatches, tokens",
    );
    to_node(&ToNode::Mismatch(Mismatch { description: "no".into() }), 23, "02 6e6f -- description");
}

#[test]
fn an_engine_without_weft_says_what_it_serves() {
    to_engine(&ToEngine::ServingQuery(ServingQuery {}), 24, "");
    let serving = Serving { incarnation: Incarnation::new(3), url: "u".into(), models: vec!["m".into()] };
    to_node(&ToNode::Serving(serving), 25, "03  01 75  01 01 6d -- incarnation, url, one model");
}

#[test]
fn announcements() {
    let tag = weft_types::RequestTag([0xcc; 16]);
    let blocks = vec![hash(0x11)];
    let [tag_bytes, block_bytes] = ["cc".repeat(16), "11".repeat(32)];
    let prompt = weft_attach::AnnouncePrompt { tag, tokens: 70, is_stored: true, blocks: blocks.clone() };
    to_node(&ToNode::AnnouncePrompt(prompt), 30, &format!("{tag_bytes} 46 01 20 {block_bytes} -- tag, tokens, stored"));
    let response = weft_attach::AnnounceResponse { tag, blocks };
    to_node(&ToNode::AnnounceResponse(response), 31, &format!("{tag_bytes} 20 {block_bytes} -- tag, one block"));
}

#[test]
fn a_usable_prefix() {
    let load = Load { blocks: vec![hash(0x11)], deadline_us: 9, owner: Owner::from_bytes([0xbb; 8]) };
    to_node(&ToNode::LoadUsable(load), 26, &format!("20 {} 09 bbbbbbbbbbbbbbbb -- as a load", "11".repeat(32)));
    let blocks = vec![LoadedSlot { slot: slot(5, 6), source: Source::Host }];
    let tails = vec![LoadedSlot { slot: slot(7, 8), source: Source::Peer }];
    let loaded = ToEngine::LoadedUsable(LoadedUsable { blocks, tails, matched: 2 });
    to_engine(&loaded, 27, "01 050600  01 070803  02 -- one block, one slot of a tail, matched");
}

#[test]
fn the_rest_of_a_prompt() {
    let load = Load { blocks: vec![hash(0x11)], deadline_us: 9, owner: Owner::from_bytes([0xbb; 8]) };
    let golden = format!("20 {} 09 bbbbbbbbbbbbbbbb 01 -- a load, skip", "11".repeat(32));
    to_node(&ToNode::LoadAfter(LoadAfter { load, skip: 1 }), 32, &golden);
    let blocks = vec![LoadedSlot { slot: slot(5, 6), source: Source::Host }];
    let hit = LoadedUsable { blocks, tails: Vec::new(), matched: 2 };
    let loaded = LoadedAfter { hit, stored: 3, has_room: true, wants_backing: true, needs_backing: false };
    to_engine(
        &ToEngine::LoadedAfter(loaded.clone()),
        33,
        "01 050600 00 02  03 01 01 -- a usable prefix, stored, room, backing",
    );
    to_engine(
        &ToEngine::LoadedAfter(LoadedAfter { needs_backing: true, ..loaded }),
        33,
        "01 050600 00 02  03 01 01 01",
    );
}

#[test]
fn a_hit_with_an_inner_end() {
    let after = LoadAfter { load: Load { blocks: Vec::new(), deadline_us: 9, owner: Owner::NOBODY }, skip: 0 };
    let end = weft_attach::InnerEnd { tokens: 48, hash: hash(0x11) };
    let load = weft_attach::LoadWithin { after, ends: vec![end], had_tokens: 16 };
    let golden = format!("00 09 0000000000000000 00  01 30 {}  10 -- the full blocks, one end, had", "11".repeat(32));
    to_node(&ToNode::LoadWithin(load), 43, &golden);
    let hit = LoadedUsable { blocks: Vec::new(), tails: Vec::new(), matched: 2 };
    let after = LoadedAfter { hit, stored: 3, has_room: true, wants_backing: false, needs_backing: false };
    let loaded = weft_attach::LoadedWithin { end: Some(end), after };
    to_engine(&ToEngine::LoadedWithin(loaded), 44, &format!("01 30 {}  00 00 02 03 01", "11".repeat(32)));
}

#[test]
fn the_choice_of_a_layout() {
    let [newest, former] = [[7], [9]].map(|id| weft_types::codec::decode(&id).unwrap());
    to_node(&ToNode::ChooseLayout(weft_attach::ChooseLayout { newest, former }), 45, "07 09");
    to_engine(&ToEngine::ChosenLayout(weft_attach::ChosenLayout { is_newest: true }), 46, "01");
}

#[test]
fn descriptions() {
    let content = b"ab".as_slice().into();
    let description = Description { block: hash(0x11), parent: Some(hash(0x22)), position: 3, content };
    let golden = format!("{} 01 {} 03 02 6162", "11".repeat(32), "22".repeat(32));
    let describe = Describe { scope: [0x33; 32], after: 9, blocks: vec![description.clone()] };
    to_node(&ToNode::Describe(describe), 28, &format!("{} 09 01 {golden} -- scope, after, one block", "33".repeat(32)));
    let block = Some((description, InTiers { host: false, disk: true }));
    let rows = vec![DescribedRow { row: 5, block }, DescribedRow { row: 6, block: None }];
    let described = ToEngine::Described(Described { rows, version: 10, is_complete: true });
    to_engine(&described, 29, &format!("02  05 01 {golden} 00 01  06 00  0a 01 -- two rows, version, complete"));
}

#[test]
fn an_unknown_kind_is_told_apart_from_invalid_bytes() {
    assert!(ToNode::decode(999, &[]).unwrap().is_none());
    assert!(ToEngine::decode(4, &[]).unwrap().is_none(), "an engine expects no Reserve");
    assert!(ToNode::decode(4, &[33, 1]).is_err());
    let no_hello = ToNode::decode(1, &[]).unwrap_err().to_string();
    assert!(no_hello.starts_with("not a weft_attach::message::Hello:"), "{no_hello}");
    let mut odd = vec![31];
    odd.extend_from_slice(&[0; 31]);
    assert!(ToNode::decode(4, &odd).is_err(), "31 bytes are no list of hashes");
}

proptest::proptest! {
    #[test]
    fn invalid_bytes_never_panic(kind in 0u16..50, bytes: Vec<u8>) {
        let _ = ToNode::decode(kind, &bytes);
        let _ = ToEngine::decode(kind, &bytes);
    }

    #[test]
    fn lists_of_blocks_come_back(seeds: Vec<u8>) {
        let message = ToNode::Touch(Touch { blocks: seeds.into_iter().map(hash).collect() });
        let (kind, bytes) = message.encode();
        proptest::prop_assert_eq!(ToNode::decode(kind as u16, &bytes).unwrap(), Some(message));
    }
}

#[test]
fn long_loads_and_backed_blocks() {
    let profile = Profile { device_blocks: 9, extends_loads: true, reads_need: false };
    to_node(&ToNode::Profile(profile), 34, "09 01 -- blocks, extends");
    to_node(&ToNode::Profile(Profile { reads_need: true, ..profile }), 34, "09 01 01");
    to_engine(&ToEngine::Loading(Loading {}), 35, "");
    let blocks = || vec![hash(0x11)];
    let owner = Owner::from_bytes([0xbb; 8]);
    let one = format!("20 {}", "11".repeat(32));
    to_node(&ToNode::Back(Back { blocks: blocks(), owner }), 36, &format!("{one} bbbbbbbbbbbbbbbb"));
    to_node(&ToNode::Withdraw(Withdraw { blocks: blocks() }), 37, &one);
    to_node(&ToNode::WriteBack(Reserve { blocks: blocks(), owner }), 38, &format!("{one} bbbbbbbbbbbbbbbb"));
    to_engine(&ToEngine::Recall(Recall { blocks: blocks() }), 39, &one);
}

#[test]
fn former_digests_and_verdicts() {
    use weft_attach::{Checked, Lineage, Standing, Verdicts};
    let identity = Identity { digest: "d".into(), settings: [].into(), may_inherit: true };
    let lineage = Some(Lineage { former: Some("f".into()), inherited: None });
    to_node(
        &ToNode::Identify(Identify { number: 2, identity, inherits: None, lineage }),
        20,
        "02 0164 00 01 00 01 010166 00",
    );
    let identified = Identified { number: 2, inherits: false, inherited: Some("f".into()) };
    to_engine(&ToEngine::Identified(identified), 21, "02 00 010166");
    to_node(&ToNode::Counts(Counts { non_finite_blocks: 3, ..Counts::default() }), 22, "00 00 00 00 03");
    let checked = Checked { block: hash(0x11), mismatch: Some("no".into()) };
    to_node(&ToNode::Checked(checked), 40, &format!("{} 01 02 6e6f", "11".repeat(32)));
    for (standing, bytes) in [
        (Standing::Trusted, "00"),
        (Standing::LoadsOnly("a".into()), "01 0161"),
        (Standing::Apart("a".into()), "02 0161"),
    ] {
        let verdicts = Verdicts { wrong: vec![1], disputed: vec![2], doubted: vec![3], standing };
        to_engine(&ToEngine::Verdicts(verdicts), 41, &format!("0101 0102 0103 {bytes}"));
    }
}

#[test]
fn prefill() {
    let counts = weft_types::PrefillCounts { tokens: 9, device: 1, loaded: [2, 3, 0, 1], load_us: 7 };
    let prefill = weft_attach::AnnouncePrefill { tag: None, owner: Owner::NOBODY, counts };
    to_node(&ToNode::AnnouncePrefill(prefill), 42, "00 0000000000000000 09 01 02030001 07");
}
