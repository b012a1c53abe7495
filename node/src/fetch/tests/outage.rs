//! A short outage of the fetching node's own link, during which all peers seem silent.

use tokio::time::sleep_until;
use weft_transport::{BlockSink, FetchRequest, Fetching, Target};

use super::*;

/// A link that carries nothing until a certain time.
#[derive(Debug)]
struct Outage {
    bulk: Fabric,
    until: Instant,
    /// Receives the fetches that give up before that.
    silent: UdpSocket,
}

impl Carrier for Outage {
    fn streams(&self) -> usize {
        1
    }

    fn fetch(&self, to: Target, request: FetchRequest, sink: Box<dyn BlockSink>, deadline: Duration) -> Fetching {
        if Instant::now() + request.silence_max < self.until {
            let nowhere = Target { addr: self.silent.local_addr().unwrap(), ..to };
            return Carrier::fetch(&self.bulk, nowhere, request, sink, deadline);
        }
        let bulk = self.bulk.clone();
        let until = self.until;
        Box::pin(async move {
            sleep_until(until).await;
            Carrier::fetch(&bulk, to, request, sink, deadline).await
        })
    }
}

/// Each stream leaves its peer for the one that the other stream has just left.
#[tokio::test]
async fn a_load_outlasts_an_outage_from_two_peers_as_from_one() {
    let world = World::new();
    let blocks = prefix(512);
    let peers = [world.side_of("one", 16, &blocks).await, world.side_of("other", 16, &blocks).await];
    for count in [1, 2] {
        let here = world.side_of("here", 16, &[]).await;
        let (mut fetcher, _) = here.fetcher(peers[..count].iter().map(|peer| peer.holds(512)).collect());
        let until = Instant::now() + 3 * fetcher.silence_max;
        let outage = Outage { bulk: here.bulk.clone(), until, silent: UdpSocket::bind("127.0.0.1:0").unwrap() };
        Arc::get_mut(&mut fetcher).unwrap().remote.as_mut().unwrap().bulk = Arc::new(outage);
        check(here.load(&fetcher, &blocks, LONG).await, &blocks);
    }
}
