//! The user of a stolen node certificate is cut off when it is revoked, and when it expires: in the middle of running
//! calls, by every member and by nodes. The test prints how long that took.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use prometheus::Registry;
use tokio::sync::Barrier;
use tokio::task::{JoinSet, block_in_place};
use tokio::time::{sleep, timeout};
use weft_cluster_tests::{Cluster, PATIENCE, metric};
use weft_metadata_client::MetadataClient;
use weft_metadata_proto::v1::{WatchRequest, WatchScope, method};
use weft_node::{Offer, OfferRequest};
use weft_service::certs::{Ca, Issued};
use weft_transport::{CallError, Fabric, Identity, Metrics, Profile, Target, serial_of};
use weft_types::{BlockHash, Checksum, OperatorAction, Role, codec};

/// Binds a fabric that uses this certificate.
fn fabric(ca: &Ca, issued: &Issued) -> Fabric {
    let identity = Identity::from_pem(&issued.cert, &issued.key, ca.cert_pem()).unwrap();
    let metrics = Metrics::register(&Registry::new());
    Fabric::bind("127.0.0.1:0".parse().unwrap(), Profile::Control, &identity, metrics).unwrap()
}

/// An attacker who has a node's certificate, and nothing else of the node.
#[derive(Clone)]
struct Thief {
    fabric: Fabric,
}

impl Thief {
    /// Subscribes to a member as nodes do, waits until all other tasks are connected, and reads until the subscription
    /// ends. Returns the error that ended it.
    async fn listen(self, member: SocketAddr, all: Arc<Barrier>) -> CallError {
        let member = Target { addr: member, role: Role::Metadata, name: None };
        let request = WatchRequest { resume: None, scope: WatchScope::Accounts, filter: None };
        let mut updates = match self.fabric.subscribe::<method::Watch>(&member, &request, PATIENCE).await {
            Ok(updates) => updates,
            Err(refused) => return refused,
        };
        all.wait().await;
        loop {
            if let Err(end) = updates.next().await {
                return end;
            }
        }
    }

    /// Calls a node again and again in the same way.
    async fn ask(self, node: SocketAddr, all: Arc<Barrier>) -> CallError {
        let node = Target { addr: node, role: Role::Node, name: None };
        // A contract that no node has.
        let contract = codec::decode(&codec::encode(&Checksum::from_u64(0))).unwrap();
        let blocks = vec![BlockHash::ROOT];
        let request = OfferRequest { contract, blocks, bulk: None, within: PATIENCE, owners: vec![] };
        self.fabric.call::<Offer>(&node, &request, PATIENCE).await.expect("the certificate is accepted");
        all.wait().await;
        loop {
            if let Err(end) = self.fabric.call::<Offer>(&node, &request, PATIENCE).await {
                return end;
            }
            sleep(Duration::from_millis(5)).await;
        }
    }
}

fn ca(cluster: &Cluster) -> Ca {
    Ca::load(&cluster.state().join("certs")).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stolen_certificate_is_cut_off_once_it_is_on_the_deny_list() {
    let cluster = block_in_place(|| Cluster::start(&[])).unwrap();
    let ca = ca(&cluster);
    let stolen = ca.issue("node", "stolen", 1).unwrap();
    let thief = Thief { fabric: fabric(&ca, &stolen) };
    let members: Vec<SocketAddr> = (1..=3).map(|member| cluster.member_addr(member).parse().unwrap()).collect();
    let mut busy = JoinSet::new();
    let all = Arc::new(Barrier::new(6));
    for member in &members {
        let listening = thief.clone().listen(*member, Arc::clone(&all));
        let who = format!("the member at {member}");
        busy.spawn(async move { (who, listening.await, Instant::now()) });
    }
    for node in [21, 22] {
        let addr = format!("{}.{node}:7410", cluster.subnet()).parse().unwrap();
        let asking = thief.clone().ask(addr, Arc::clone(&all));
        busy.spawn(async move { (format!("the node at {addr}"), asking.await, Instant::now()) });
    }

    timeout(PATIENCE, all.wait()).await.expect("a process refuses the certificate");
    let operator = MetadataClient::new(fabric(&ca, &ca.issue("admin", "operator", 1).unwrap()), members);
    let serial = serial_of(&stolen.cert).unwrap();
    let begun = Instant::now();
    operator.operate(OperatorAction::Revoke { serial, reason: "stolen".to_owned() }, PATIENCE).await.unwrap();
    println!("it was on the list after {:?} at the latest", begun.elapsed());
    while let Some(ended) = timeout(PATIENCE, busy.join_next()).await.expect("the certificate is still accepted") {
        let (who, end, at) = ended.unwrap();
        assert!(end.to_string().contains("revoked"), "{who}: {end}");
        println!("{who} cut it off {:?} after an operator asked for it", at - begun);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stolen_certificate_is_cut_off_once_it_has_run_out() {
    let cluster = block_in_place(|| Cluster::start(&[])).unwrap();
    let ca = ca(&cluster);
    // Long enough to connect on a busy machine: a connection after that would be refused at once, which is another
    // case.
    let valid = Duration::from_secs(20);
    let issued = ca.issue_for("node", "stolen", valid).unwrap();
    let begun = Instant::now();
    let thief = Thief { fabric: fabric(&ca, &issued) };
    let alone = Arc::new(Barrier::new(1));
    let member: SocketAddr = cluster.member_addr(1).parse().unwrap();
    let end = timeout(PATIENCE, thief.clone().listen(member, Arc::clone(&alone))).await.expect("it is still open");
    assert!(matches!(end, CallError::Broken { .. }), "an open connection breaks: {end}");
    // Certificates have whole seconds, so it may have been valid for less.
    println!("it was valid for up to {valid:?}, and cut off after {:?}", begun.elapsed());
    let again = thief.listen(member, alone).await;
    assert!(matches!(again, CallError::Connect { .. }), "{again}");
    let metrics = format!("http://{}.11:7401/metrics", cluster.subnet());
    assert!(block_in_place(|| metric(&metrics, "weft_transport_refused_peers_total{reason=\"expired\"}")) > 0);
}
