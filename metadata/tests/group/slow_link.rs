//! A member behind a link on which an entry takes several heartbeats.

use std::collections::HashMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::UdpSocket;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};
use weft_index::{Change, Report};
use weft_types::HolderGrant;

use crate::cluster::{Caller, Cluster, key, keys, stored};

/// Datagrams that wait for a link. Further ones are lost.
const QUEUE_MAX: usize = 16;
const BYTES_A_SECOND: u32 = 1_000_000;
/// The large entry has so many reports of 4,096 blocks: half a megabyte.
const REPORTS: u64 = 8;

/// Slowly passes on what arrives at `front`, from a socket for each sender.
async fn relay(front: Arc<UdpSocket>, member: SocketAddr) {
    let (queue, mut queued) = mpsc::channel::<(Instant, Arc<UdpSocket>, Vec<u8>)>(QUEUE_MAX);
    tokio::spawn(async move {
        let mut free = Instant::now();
        while let Some((sent, back, datagram)) = queued.recv().await {
            let bytes = u32::try_from(datagram.len()).unwrap();
            free = free.max(sent) + Duration::from_secs(1) * bytes / BYTES_A_SECOND;
            sleep_until(free).await;
            back.send_to(&datagram, member).await.unwrap();
        }
    });
    let mut backs = HashMap::new();
    let mut buffer = vec![0; 1 << 16];
    while let Ok((bytes, sender)) = front.recv_from(&mut buffer).await {
        let back = backs.entry(sender).or_insert_with(|| way_back(Arc::clone(&front), sender));
        _ = queue.try_send((Instant::now(), Arc::clone(back), buffer[..bytes].to_vec()));
    }
}

/// A new socket, whose incoming datagrams go to `sender`.
fn way_back(front: Arc<UdpSocket>, sender: SocketAddr) -> Arc<UdpSocket> {
    let back = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    back.set_nonblocking(true).unwrap();
    let back = Arc::new(UdpSocket::from_std(back).unwrap());
    let receiving = Arc::clone(&back);
    tokio::spawn(async move {
        let mut buffer = vec![0; 1 << 16];
        while let Ok(bytes) = receiving.recv(&mut buffer).await {
            front.send_to(&buffer[..bytes], sender).await.unwrap();
        }
    });
    back
}

async fn run_behind_link(cluster: &mut Cluster, member: u64) {
    let mut config = cluster.config(member);
    config.fabric = cluster.addr(member + 4);
    let front = Arc::new(UdpSocket::bind(cluster.addr(member)).await.unwrap());
    tokio::spawn(relay(front, config.fabric));
    cluster.run_with(config).await;
}

async fn write_large_entry(node: &Caller, grant: &HolderGrant) {
    let report = |number: u64| {
        let changes = (0..4096).map(|block| Change::Stored(key(number + block * REPORTS))).collect();
        Report { changes, ..stored(grant, number) }
    };
    node.report((1..=REPORTS).map(report).collect()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_catches_up() {
    let (mut cluster, node, grant) = Cluster::with_node(|_| {}).await;
    let away = cluster.follower().await;
    cluster.kill(away).await;
    write_large_entry(&node, &grant).await;
    run_behind_link(&mut cluster, away).await;
    node.wait_for(away, &keys(REPORTS)).await;
}
