//! A node is told to load the context of a session when its tool may be done.

#![expect(clippy::unwrap_used, reason = "a test that cannot set its stage must fail")]

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use prometheus::Registry;
use tokio::sync::{mpsc, watch};
use weft_policy::PauseEvent;
use weft_prompts::fingerprints::Fingerprints;
use weft_prompts::keeper::{Keeper, StoredPrompt};
use weft_prompts::nodes::Nodes;
use weft_prompts::prefetch_hints::Hints;
use weft_prompts::sessions::Sessions;
use weft_service::certs::Ca;
use weft_service::config::IdentityFiles;
use weft_transport::{Fabric, Identity, Metrics, Profile, Routes};
use weft_types::{BlockHash, Contract, Incarnation, NodeSpec, Owner, Prefetch, PrefetchRequest, Role, Roster};
use xxhash_rust::xxh3::xxh3_64_with_seed;

const SPACE: u64 = 7;

fn fabric(folder: &Path, ca: &Ca, role: Role, name: &str) -> Fabric {
    let files = ca.issue_to(folder, role.as_str(), name, 1).unwrap();
    let pem = IdentityFiles { cert: files.cert, key: files.key, ca: Ca::files(folder).0 }.read().unwrap();
    let identity = Identity::from_pem(&pem.cert, &pem.key, &pem.ca).unwrap();
    Fabric::bind("127.0.0.1:0".parse().unwrap(), Profile::Control, &identity, Metrics::register(&Registry::new()))
        .unwrap()
}

/// What another router saw and told, first and then: sessions that went on 900 s after they had called this tool.
fn pauses_of_minutes(tool: &[u8]) -> [Vec<PauseEvent>; 2] {
    let tool = Some(xxh3_64_with_seed(tool, SPACE));
    let all = |tool, age_ms| (0..40).map(|prompt| PauseEvent { prompt, tool, age_ms }).collect();
    [all(tool, 1_000_000), all(None, 100_000)]
}

#[tokio::test]
async fn a_node_loads_the_context_of_a_session_before_its_tool_is_done() {
    let folder = tempfile::tempdir().unwrap();
    let ca = Ca::init(folder.path(), "test").unwrap();
    let (sender, mut asked) = mpsc::channel(8);
    let node = fabric(folder.path(), &ca, Role::Node, "n1");
    let prefetch = move |_, request: PrefetchRequest| {
        sender.try_send(request.blocks).unwrap();
        std::future::ready(Ok(()))
    };
    node.serve(Routes::new().rpc::<Prefetch, _, _>(&[Role::Router], prefetch));
    let id: weft_types::NodeId = "n1".parse().unwrap();
    let spec = NodeSpec {
        id: id.clone(),
        incarnation: Incarnation::new(1),
        fabric: node.local_addr(),
        bulk: node.local_addr(),
        capacity: BTreeMap::new(),
        labels: BTreeMap::new(),
    };
    let roster = Roster { nodes: [(id.clone(), spec)].into(), ..Roster::default() };
    let rosters = watch::Sender::new(Arc::new(roster)).subscribe();
    let router = fabric(folder.path(), &ca, Role::Router, "r1");
    let nodes = || Nodes::new(router.clone(), rosters.clone());
    let registry = Registry::new();
    let keeper = Keeper::new(nodes(), weft_prompts::keeper::KeepCounts::register(&registry));
    let hints = Arc::new(Hints::new(nodes(), weft_prompts::prefetch_hints::HintCounts::register(&registry)));
    let sessions = Sessions::new(keeper, hints);
    for events in pauses_of_minutes(b"build") {
        sessions.add_remote(&events);
    }

    let prompts = [1, 2].map(|word| Fingerprints::of_tokens(0, &[word; 640]));
    for (prompt, byte) in prompts.iter().zip([1, 2]) {
        let blocks = [BlockHash::from_bytes([byte; 32])].into();
        let stored = StoredPrompt {
            node: id.clone(),
            contract: Contract::default().id(),
            owner: Owner::NOBODY,
            blocks,
            rule: weft_types::HitRule::default(),
        };
        sessions.pause(SPACE, prompt, b"build", &stored).unwrap();
    }
    sessions.go_on(SPACE, &prompts[0]).unwrap();
    let now = Instant::now();
    sessions.load_due(now + Duration::from_secs(500));
    sessions.load_due(now + Duration::from_secs(600));
    let loaded = tokio::time::timeout(Duration::from_secs(20), asked.recv()).await.unwrap().unwrap();
    assert_eq!(loaded, [BlockHash::from_bytes([2; 32])], "the first session has gone on");
    assert!(asked.try_recv().is_err(), "it is told once");
}
