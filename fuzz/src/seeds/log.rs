//! Data that metadata members and nodes have on disk: commands, a snapshot of the resulting state, and pages of the
//! disk tier.

use std::collections::BTreeMap;
use std::time::Duration;

use weft_index::{Change, Report, ReportForm};
use weft_metadata_state::{Command, Directory};
use weft_store::disk::format::{Compressed, PAGE_BYTES, RecordHeader, SegmentHeader, Space, StoreId};
use weft_types::{
    BlockHash, ByteSize, Checksum, Contract, EndpointSpec, Generation, HolderId, Incarnation, IndexKey, LogTime,
    ModelKey, NodeSpec, OperatorAction, Owner, RequestId, Requester, Role, Salt, TenantSettings, Tier,
};

use super::{Seed, pieces};

/// Id of the store whose pages the target decodes.
const STORE: StoreId = StoreId([7; 16]);

pub(crate) fn seeds() -> Vec<Seed> {
    let commands = commands();
    let mut directory = Directory::new();
    for (index, command) in (1..).zip(&commands) {
        directory.apply_at(index, command.clone());
    }
    let compressed = Compressed { bytes: 5000, checksum: Checksum::from_u64(7) };
    let encoded: Vec<Vec<u8>> = commands.iter().map(Command::encode).collect();
    vec![
        Seed { target: "command", name: "join-lease-report", bytes: pieces(&encoded) },
        Seed { target: "snapshot", name: "after-them", bytes: directory.snapshot().to_vec() },
        Seed { target: "snapshot", name: "empty", bytes: Directory::new().snapshot().to_vec() },
        // The target reads the kind and the length from the first bytes.
        Seed { target: "log", name: "command", bytes: [&[2, 255, 255][..], &encoded[0]].concat() },
        Seed { target: "disk", name: "record", bytes: record(None) },
        Seed { target: "disk", name: "compressed", bytes: record(Some(compressed)) },
        Seed { target: "disk", name: "segment", bytes: segment() },
    ]
}

pub(crate) fn node() -> NodeSpec {
    NodeSpec {
        id: "n1".parse().expect("a name"),
        incarnation: Incarnation::new(7),
        fabric: ([127, 0, 0, 1], 7410).into(),
        bulk: ([127, 0, 0, 1], 7412).into(),
        capacity: [(Tier::Host, ByteSize::from_mib(64))].into(),
        labels: BTreeMap::from([("zone".to_owned(), "a".to_owned())]),
    }
}

pub(crate) fn contract() -> Contract {
    let model_key =
        ModelKey { model: "m".to_owned(), revision: "r".to_owned(), layout: "l".to_owned(), ..ModelKey::default() };
    Contract { aliases: vec!["m".to_owned()], tokenizer: "t".to_owned(), ..Contract::of_one_rank(model_key, 300) }
}

pub(crate) fn endpoint() -> EndpointSpec {
    EndpointSpec {
        id: "e1".parse().expect("a name"),
        incarnation: Incarnation::new(300),
        url: "http://h:1".to_owned(),
        node: Some(node().id),
        ranks: 1,
        contracts: vec![contract()],
    }
}

pub(crate) fn key(number: u8) -> IndexKey {
    IndexKey::from_bytes([number; 16])
}

pub(crate) fn report() -> Report {
    Report {
        holder: HolderId::new(0),
        generation: Generation::new(1),
        incarnation: Incarnation::new(7),
        number: 1,
        form: ReportForm::default(),
        changes: vec![Change::Stored(key(1)), Change::Removed(key(2)), Change::Stored(key(3))],
    }
}

fn commands() -> Vec<Command> {
    let tenant = || "acme".parse().expect("a name");
    let actions = [
        OperatorAction::PutTenant { tenant: tenant(), settings: TenantSettings::default(), unsalted: false },
        OperatorAction::GrantLease { tenant: tenant(), prefix: vec![key(1)], ttl: Duration::from_secs(60) },
        OperatorAction::RenewSalt { tenant: tenant() },
    ];
    let by = Requester { role: Role::Admin, name: "ops".parse().expect("a name") };
    let operators = (1..).zip(actions).map(|(number, action)| Command::Operator {
        at: LogTime::from_micros(1_000 * number),
        by: by.clone(),
        request: RequestId::new(number),
        salt: Salt::from_bytes([0x5a; 32]),
        action,
    });
    let at = LogTime::from_micros(1_000);
    let first = [
        Command::Join { at, node: node() },
        Command::PutEndpoint { at, endpoint: endpoint() },
        Command::Reports { at, reports: vec![report()] },
    ];
    first.into_iter().chain(operators).chain([Command::ExpireLeases { at }]).collect()
}

/// A page without its trailing zeros and its checksum, which the target adds.
fn record(compressed: Option<Compressed>) -> Vec<u8> {
    let mut page = [0; PAGE_BYTES];
    let header = RecordHeader {
        segment: 3,
        generation: 9,
        sequence: 4,
        page: 17,
        block: BlockHash::from_bytes([0xab; 32]),
        checksum: Checksum::from_u64(0x0123_4567_89ab_cdef),
        space: Space::of(&contract()),
        owner: Owner::NOBODY,
        compressed,
        envelope: None,
    };
    header.encode(STORE, &mut page);
    without_zeros(&page)
}

fn segment() -> Vec<u8> {
    let header = SegmentHeader {
        store: STORE,
        segment: 3,
        generation: 9,
        segment_bytes: 4 << 20,
        wear_bytes: 1 << 32,
        node: "node-1".to_owned(),
        master: [0; 8],
    };
    without_zeros(&header.encode())
}

fn without_zeros(page: &[u8; PAGE_BYTES]) -> Vec<u8> {
    let body = &page[..PAGE_BYTES - 8];
    let end = body.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
    body[..end].to_vec()
}
