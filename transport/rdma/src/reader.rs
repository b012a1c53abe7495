//! The side that fetches: a port as a rail.

use std::ffi::{c_int, c_ulong};
use std::ptr::null_mut;
use std::sync::Arc;
use std::time::Duration;

use nix::libc;
use tokio::time::timeout;
use weft_transport::{
    BlockSink, CallError, Carrier, Connecting, Fabric, FetchRequest, FetchSummary, Fetching, Lanes, Path, Rail, Target,
};
use weft_types::Checksum;

use crate::connections::{Connection, Connections};
use crate::holder::Holder;
use crate::memory::Piece;
use crate::messages::{Lend, LendRequest, Loan, Location};
use crate::queue_pair::READS_MAX;
use crate::verbs::Segment;

/// Bytes of one read. Its completion is the only sign that blocks arrive.
const READ_BYTES: u64 = 1 << 20;
/// Longest probe: queue pairs at both ends, and a read with all its retries.
const PROBE_WITHIN: Duration = Duration::from_secs(5);

/// One port, as a way to peers. Clone is cheap.
#[derive(Clone, Debug)]
pub(crate) struct Reader {
    /// The same ports and memory that this host's own blocks are read from.
    pub(crate) host: Arc<Holder>,
    /// Place of the port among the host's.
    pub(crate) position: usize,
    pub(crate) connections: Arc<Connections>,
    /// Carry the messages, and have the threads that verify blocks.
    pub(crate) lanes: Arc<Lanes>,
}

/// One fetch.
struct Fetch<'a> {
    request: &'a FetchRequest,
    sink: &'a mut dyn BlockSink,
    /// Blocks that are complete: the first so many.
    complete: usize,
}

impl Reader {
    /// Reads from a peer what it has for that purpose, and returns the name of its port.
    async fn probe(&self, fabric: &Fabric, to: &Target) -> Result<String, String> {
        let (permit, idle) = self.connections.take(to).await;
        // What is probed has failed before, or is in doubt.
        drop(idle);
        let mut connection =
            Connection::open(&self.host.ports[self.position], self.position, fabric, to, PROBE_WITHIN).await?;
        let into = &self.host.probes[self.position];
        let addresses = into.addresses();
        let segment = Segment { addr: addresses.start as u64, length: addresses.len() as u32, lkey: into.local_key() };
        // SAFETY: only devices use that memory.
        unsafe { connection.queue_pair.read(segment, connection.far.probe)? };
        let name = connection.far.name.clone();
        connection
            .queue_pair
            .completed()
            .await
            .map_err(|why| format!("from {name}, {why}: check routes, GIDs and the MTU"))?;
        self.connections.keep(to, connection, permit);
        Ok(name)
    }

    /// Fetches the leading blocks that both hosts have in registered memory.
    async fn fetch_leading(&self, fabric: &Fabric, to: &Target, fetch: &mut Fetch<'_>) -> Result<(), String> {
        let FetchRequest { blocks, block_bytes, silence_max } = fetch.request;
        let silent = |_| format!("no answer within {silence_max:?}");
        let (permit, mut idle) = self.connections.take(to).await;
        while let slots @ [_, ..] = &self.slots(fetch)[..] {
            let connection = match idle.take() {
                Some(connection) => connection,
                None => {
                    let opening =
                        Connection::open(&self.host.ports[self.position], self.position, fabric, to, *silence_max);
                    timeout(*silence_max, opening).await.map_err(silent)??
                }
            };
            let blocks = blocks[fetch.complete..][..slots.len()].to_vec();
            let request = LendRequest { position: connection.far.position, blocks, block_bytes: *block_bytes };
            let lending = async {
                let mut pins = fabric.subscribe::<Lend>(to, &request, *silence_max).await?;
                Ok::<_, CallError>((pins.next().await?, pins))
            };
            let (loan, _pins) =
                timeout(*silence_max, lending).await.map_err(silent)?.map_err(|error| error.to_string())?;
            let Loan(lent) = loan
                .filter(|loan| loan.0.len() <= slots.len())
                .ok_or("the peer lent other blocks than those asked for")?;
            idle = Some(self.read(connection, slots, &lent, fetch).await?);
            if lent.len() < slots.len() {
                break;
            }
        }
        if let Some(connection) = idle {
            self.connections.keep(to, connection, permit);
        }
        Ok(())
    }

    /// Address and piece of the memory of the next blocks, as far as that is registered and one loan goes.
    fn slots(&self, fetch: &mut Fetch<'_>) -> Vec<(usize, Piece)> {
        let FetchRequest { blocks, block_bytes, .. } = fetch.request;
        let slot = |index| {
            let memory = fetch.sink.memory(index).filter(|memory| memory.len() as u64 == *block_bytes)?;
            Some((memory.as_mut_ptr().expose_provenance(), self.host.memory.piece_of(memory)?))
        };
        (fetch.complete..blocks.len()).take(LendRequest::blocks_max(*block_bytes)).map_while(slot).collect()
    }

    /// Reads the lent blocks into their slots, and completes each that is intact.
    ///
    /// The connection is owned here while reads are under way. So if this fails or is cancelled, its queue pair is destroyed
    /// before the borrow of the sink ends, and before anybody else can get a slot.
    async fn read(
        &self,
        mut connection: Connection,
        slots: &[(usize, Piece)],
        lent: &[(Location, Checksum)],
        fetch: &mut Fetch<'_>,
    ) -> Result<Connection, String> {
        let FetchRequest { block_bytes, silence_max, .. } = *fetch.request;
        let per_block = block_bytes.div_ceil(READ_BYTES) as usize;
        // Block, offset and length of a read.
        let part = |read: usize| {
            let offset = (read % per_block) as u64 * READ_BYTES;
            (read / per_block, offset, (block_bytes - offset).min(READ_BYTES))
        };
        let all = lent.len() * per_block;
        let mut posted = 0;
        let mut done = 0;
        while done < all {
            while posted < all.min(done + READS_MAX) {
                let (block, offset, length) = part(posted);
                let (address, piece) = &slots[block];
                let into = Segment {
                    addr: *address as u64 + offset,
                    length: length as u32,
                    lkey: piece[self.position].local_key(),
                };
                let (Location { address, key }, _) = lent[block];
                // SAFETY: the sink keeps this memory for the block, and is borrowed for as long as the connection is here.
                unsafe { connection.queue_pair.read(into, Location { address: address.wrapping_add(offset), key })? };
                posted += 1;
            }
            let completed = timeout(silence_max, connection.queue_pair.completed()).await;
            for _ in 0..completed.map_err(|_| format!("no read completed within {silence_max:?}"))?? {
                let (block, offset, length) = part(done);
                done += 1;
                fetch.sink.written(length);
                if offset + length == block_bytes {
                    fetch.verify(lent[block].1)?;
                    tokio::task::coop::consume_budget().await;
                }
            }
        }
        Ok(connection)
    }
}

impl Fetch<'_> {
    /// Completes the next block, which has arrived, if it has this checksum.
    fn verify(&mut self, checksum: Checksum) -> Result<(), String> {
        if self.sink.memory(self.complete).is_none_or(|memory| Checksum::of(memory) != checksum) {
            return Err("a block arrived with another checksum".to_owned());
        }
        self.sink.complete(self.complete, checksum);
        self.complete += 1;
        Ok(())
    }
}

impl Carrier for Reader {
    fn streams(&self) -> usize {
        1
    }

    fn fetch(&self, to: Target, request: FetchRequest, mut sink: Box<dyn BlockSink>, deadline: Duration) -> Fetching {
        let reader = self.clone();
        let addr = to.addr;
        let fetching = self.lanes.run(addr, async move |fabric| {
            let mut fetch = Fetch { request: &request, sink: &mut *sink, complete: 0 };
            match timeout(deadline, reader.fetch_leading(&fabric, &to, &mut fetch)).await {
                Ok(Ok(())) => {
                    Ok(FetchSummary { blocks: fetch.complete, bytes: fetch.complete as u64 * request.block_bytes })
                }
                Ok(Err(reason)) => Err(CallError::Broken { addr, reason }),
                Err(_) => Err(CallError::Deadline { addr, method: "fetch", after: deadline }),
            }
        });
        Box::pin(async move { Ok(fetching.await??) })
    }
}

impl Rail for Reader {
    fn name(&self) -> String {
        self.host.ports[self.position].name.clone()
    }

    fn is_direct(&self) -> bool {
        true
    }

    fn is_near(&self, memory: &[u8]) -> bool {
        let ours = self.host.ports[self.position].numa_node;
        ours.is_none_or(|ours| numa_node(memory).is_none_or(|theirs| theirs == ours))
    }

    fn connect(self: Arc<Self>, to: Target) -> Connecting {
        let reader = Arc::clone(&self);
        let peer = to.clone();
        let probing =
            self.lanes.run(to.addr, async move |fabric| timeout(PROBE_WITHIN, reader.probe(&fabric, &peer)).await);
        Box::pin(async move {
            let probed = probing.await.map_err(|error| error.to_string())?;
            let far = probed.map_err(|_| format!("no answer within {PROBE_WITHIN:?}"))??;
            Ok(Path { far, carrier: self, to })
        })
    }
}

/// The NUMA node of the first page of some memory; `None` if the kernel does not tell, as in most containers without
/// `CAP_SYS_NICE`.
fn numa_node(memory: &[u8]) -> Option<u32> {
    /// `MPOL_F_NODE | MPOL_F_ADDR` of get_mempolicy(2).
    const NODE_OF_ADDRESS: c_ulong = 3;
    let mut node: c_int = 0;
    // SAFETY: the kernel writes only the node, and does not read the memory.
    let failed = unsafe {
        libc::syscall(
            libc::SYS_get_mempolicy,
            &raw mut node,
            null_mut::<c_ulong>(),
            0_usize,
            memory.as_ptr(),
            NODE_OF_ADDRESS,
        )
    };
    u32::try_from(node).ok().filter(|_| failed == 0)
}
