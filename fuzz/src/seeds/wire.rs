//! Data that weft receives over the network: frames, messages of metadata and Raft, KV events of engines, and messages
//! of gateways about requests and their answers.

use weft_metadata_proto::v1::{
    JoinRequest, LookupRequest, PutEndpointRequest, ReportRequest, StatusRequest, TransferLeaderRequest, method,
};
use weft_transport_proto::{Frame, RefusalCode, VersionRange};
use weft_types::rpc::{Message, Method};
use weft_types::{Checksum, codec};

use super::log::{contract, endpoint, key, node, report};
use super::{Seed, pieces};

pub(crate) fn seeds() -> Vec<Seed> {
    let mut seeds = frames();
    seeds.extend([
        message::<method::Join>("join", &JoinRequest { node: node() }),
        message::<method::PutEndpoint>("endpoint", &PutEndpointRequest { endpoint: endpoint() }),
        message::<method::Report>("report", &ReportRequest { reports: vec![report()] }),
        message::<method::Lookup>("lookup", &LookupRequest { prefix: vec![key(1), key(2)] }),
        message::<weft_node::ShareNotices>(
            "notices",
            &weft_node::ShareRequest { news: Default::default(), digest: Some(7) },
        ),
        message::<method::Status>("status", &StatusRequest),
        message::<method::TransferLeader>("hand-over", &TransferLeaderRequest { to: None }),
    ]);
    // Methods of nodes, as tuples with the encoding of their messages: this crate does not depend on the daemon.
    let engine = (endpoint().id, contract(), "digest", vec![("weights", "1")]);
    for (name, bytes) in [
        ("heir", codec::encode(&(72_u8, contract().id(), Some("digest")))),
        ("identities", codec::encode(&(73_u8, vec![engine], vec![(endpoint().id, "differs")]))),
        ("revisions", codec::encode(&(74_u8, vec![(contract(), vec!["digest"])]))),
    ] {
        seeds.push(Seed { target: "rpc", name, bytes });
    }
    // Heads as members encode them: the receiver, the group, the vote; then the previous log entry, and how many
    // entries follow.
    let head = codec::encode(&(77_u64, 78_u64, (2_u64, 1_u64, true), None::<u64>, None::<u64>, 0_u32));
    let length = u32::try_from(head.len()).expect("a head is small").to_le_bytes();
    let vote = codec::encode(&(77_u64, 78_u64, (2_u64, 1_u64, false), None::<u64>));
    seeds.extend([
        Seed { target: "raft", name: "heartbeat", bytes: [&[1], &length[..], &head].concat() },
        Seed { target: "raft", name: "vote", bytes: [&[2], &vote[..]].concat() },
        Seed { target: "ext_proc", name: "refused-by-its-engine", bytes: conversation() },
    ]);
    // Batches as vLLM publishes them: [time, [{"type": "BlockRemoved", "block_hashes": [1]}]], and all cleared.
    let removed = [&b"\x92\xca\0\0\0\0\x91\x82\xa4type\xacBlockRemoved\xacblock_hashes"[..], b"\x91\x01"].concat();
    let cleared = b"\x92\xca\0\0\0\0\x91\x81\xa4type\xb0AllBlocksCleared".to_vec();
    let stored = [
        &b"\x92\xca\0\0\0\0\x91\x85\xa4type\xabBlockStored\xacblock_hashes\x91\x01\xb1parent_block_hash\xc0"[..],
        b"\xa9token_ids\xdc\x00\x10\0\x01\x02\x03\x04\x05\x06\x07\x08\x09\x0a\x0b\x0c\x0d\x0e\x0f\xaablock_size\x10",
    ]
    .concat();
    seeds.push(Seed {
        target: "kv_events",
        name: "stored-removed-cleared",
        bytes: pieces(&[stored, removed, cleared]),
    });
    seeds
}

fn frames() -> Vec<Seed> {
    let frames = [
        ("hello", Frame::Hello(VersionRange::new(1, 2).expect("a range"))),
        ("fetch", Frame::Fetch { blocks: 3, block_bytes: 2 << 20 }),
        ("data", Frame::Data { index: 2, len: 2 << 20, checksum: Checksum::from_u64(7) }),
        ("packed", Frame::Packed { index: 2, len: 1 << 20, checksum: Checksum::from_u64(7) }),
        ("refuse", Frame::Refuse { code: RefusalCode::Forbidden, len: 18 }),
        ("done", Frame::Done),
    ];
    let frames = frames.map(|(name, frame)| Seed { target: "frame", name, bytes: frame.encode().to_vec() });
    let record = |len: u8| [vec![23, 3, 3, 0, len], vec![len; len.into()]].concat();
    frames
        .into_iter()
        .chain([Seed { target: "record", name: "two", bytes: [record(17), record(40)].concat() }])
        .collect()
}

/// Envoy's gRPC messages about a request that the engine answers with an error.
fn conversation() -> Vec<u8> {
    let field = |number: u8, content: &[u8]| {
        let length = u8::try_from(content.len()).expect("seeds are small");
        [&[(number << 3) | 2, length], content].concat()
    };
    let header = |name: &str, value: &str| field(1, &[field(1, name.as_bytes()), field(3, value.as_bytes())].concat());
    let last = |body: &str| [field(1, body.as_bytes()), vec![16, 1]].concat();
    let asked = [header(":method", "POST"), header(":path", "/v1/completions")].concat();
    let messages = [
        // Mode 4 for both bodies: Envoy sends them completely, and passes them on afterwards.
        [field(2, &field(1, &asked)), field(11, &[8, 4, 16, 4])].concat(),
        field(4, &last(r#"{"model":"m","prompt":"hi"}"#)),
        field(3, &field(1, &header(":status", "400"))),
        field(5, &last("cache_salt: salt")),
    ];
    let framed = messages.iter().flat_map(|message| {
        let length = u32::try_from(message.len()).expect("seeds are small").to_be_bytes();
        [&[0], &length[..], message].concat()
    });
    framed.collect()
}

/// The target reads the method from the first byte.
fn message<M: Method>(name: &'static str, request: &M::Request) -> Seed {
    let id = u8::try_from(M::ID).expect("the target knows methods of one byte");
    Seed { target: "rpc", name, bytes: [&[id], request.encode().as_slice()].concat() }
}
