//! One end of a reliable connection, with a completion queue of its own.

use std::ffi::{CStr, c_void};
use std::os::fd::{BorrowedFd, RawFd};
use std::ptr::null_mut;
use std::sync::Arc;

use rustix::fs::{OFlags, fcntl_setfl};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use crate::messages::{Location, QueuePairAddress};
use crate::port::Port;
use crate::verbs::values::{
    ACCESS_REMOTE_READ, QP_ACCESS_FLAGS, QP_AV, QP_DEST_QPN, QP_MAX_DEST_RD_ATOMIC, QP_MAX_QP_RD_ATOMIC,
    QP_MIN_RNR_TIMER, QP_PATH_MTU, QP_PKEY_INDEX, QP_PORT, QP_RETRY_CNT, QP_RNR_RETRY, QP_RQ_PSN, QP_SQ_PSN, QP_STATE,
    QP_TIMEOUT, QPS_ERR, QPS_INIT, QPS_RTR, QPS_RTS, QPT_RC, WC_SUCCESS, WR_RDMA_READ,
};
use crate::verbs::{AddressVector, Channel, Completion, Qp, QpAttributes, QpInit, Segment, SendRequest, created, done};

/// Reads that may be posted at a time.
pub(crate) const READS_MAX: usize = 64;
/// Those of them that are on the wire. Common devices allow 16 or more.
const READS_ON_THE_WIRE: u8 = 8;
/// A packet is sent again after 4.096 µs · 2¹⁶, a quarter of a second, up to seven times.
const ACK_TIMEOUT: u8 = 16;
const RETRIES: u8 = 7;
/// Sequence numbers of packets have 24 bits.
const PACKETS: u32 = 1 << 24;

/// What a queue pair is for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum End {
    /// It reads, and its peer can do nothing.
    Reader,
    /// Its peer can read.
    Holder,
}

/// A queue pair. Once it is dropped, its device touches no memory for it any more.
#[derive(Debug)]
pub(crate) struct QueuePair {
    port: Arc<Port>,
    end: End,
    /// Null for a holder, which has no completions to wait for.
    channel: *mut Channel,
    cq: *mut c_void,
    qp: *mut Qp,
    /// Random, so that no packet of an earlier connection is taken for one of this.
    first_packet: u32,
}

// SAFETY: libibverbs allows its objects to be used from any thread.
unsafe impl Send for QueuePair {}
// SAFETY: a shared reference only reads what never changes.
unsafe impl Sync for QueuePair {}

impl QueuePair {
    pub(crate) fn new(port: &Arc<Port>, end: End) -> Result<Self, String> {
        let first_packet = rand::random_range(0..PACKETS);
        let mut new =
            Self { port: Arc::clone(port), end, channel: null_mut(), cq: null_mut(), qp: null_mut(), first_packet };
        let domain = &port.domain;
        let reads = if end == End::Reader { READS_MAX as u32 } else { 1 };
        // SAFETY: the domain is alive, and each object is created of those before it. `new` destroys what there is of them.
        unsafe {
            if end == End::Reader {
                new.channel = created("create a channel", (domain.verbs.create_comp_channel)(domain.context))?;
                fcntl_setfl(BorrowedFd::borrow_raw(new.fd()), OFlags::NONBLOCK).map_err(|error| error.to_string())?;
            }
            let cq = (domain.verbs.create_cq)(domain.context, reads.cast_signed(), null_mut(), new.channel, 0);
            new.cq = created("create a completion queue", cq)?;
            let cap = [reads, 1, 1, 1, 0];
            let mut init =
                QpInit { qp_context: 0, send_cq: cq, recv_cq: cq, srq: 0, cap, qp_type: QPT_RC, sq_sig_all: 1 };
            new.qp = created("create a queue pair", (domain.verbs.create_qp)(domain.pd, &raw mut init))?;
        }
        let qp_access_flags = if end == End::Holder { ACCESS_REMOTE_READ } else { 0 };
        let init =
            QpAttributes { qp_state: QPS_INIT, port_num: port.number, qp_access_flags, ..QpAttributes::default() };
        new.modify("initialise a queue pair", init, QP_PKEY_INDEX | QP_PORT | QP_ACCESS_FLAGS)?;
        Ok(new)
    }

    pub(crate) fn address(&self) -> QueuePairAddress {
        let Port { is_roce, gid, lid, mtu, .. } = *self.port;
        // SAFETY: the queue pair exists.
        let number = unsafe { (*self.qp).qp_num };
        QueuePairAddress { is_roce, gid: gid.octets(), lid, mtu, number, first_packet: self.first_packet }
    }

    /// Connects it to the peer's. With RoCE, that blocks until the next hop is known: for a second if it does not answer.
    pub(crate) fn connect(&mut self, peer: &QueuePairAddress) -> Result<(), String> {
        let port = &self.port;
        let ah_attr = AddressVector {
            dgid: peer.gid,
            sgid_index: port.gid_index,
            hop_limit: u8::MAX,
            traffic_class: port.traffic_class,
            dlid: peer.lid,
            is_global: u8::from(port.is_roce || peer.gid[..8] != port.gid.octets()[..8]),
            port_num: port.number,
            ..AddressVector::default()
        };
        let receives = QpAttributes {
            qp_state: QPS_RTR,
            ah_attr,
            path_mtu: peer.mtu.clamp(1, port.mtu),
            dest_qp_num: peer.number,
            rq_psn: peer.first_packet % PACKETS,
            max_dest_rd_atomic: READS_ON_THE_WIRE,
            ..QpAttributes::default()
        };
        let set = QP_AV | QP_PATH_MTU | QP_DEST_QPN | QP_RQ_PSN | QP_MAX_DEST_RD_ATOMIC | QP_MIN_RNR_TIMER;
        self.modify("reach the peer's GID", receives, set)?;
        let sends = QpAttributes {
            qp_state: QPS_RTS,
            sq_psn: self.first_packet,
            timeout: ACK_TIMEOUT,
            retry_cnt: RETRIES,
            max_rd_atomic: READS_ON_THE_WIRE,
            ..QpAttributes::default()
        };
        self.modify(
            "ready a queue pair",
            sends,
            QP_SQ_PSN | QP_TIMEOUT | QP_RETRY_CNT | QP_RNR_RETRY | QP_MAX_QP_RD_ATOMIC,
        )
    }

    /// Begins to read into a segment. At most [`READS_MAX`] may be under way; they complete in order.
    ///
    /// # Safety
    /// Nothing else uses the segment's memory until the read has completed, or the queue pair is dropped.
    pub(crate) unsafe fn read(&mut self, mut into: Segment, from: Location) -> Result<(), String> {
        let mut request = SendRequest {
            wr_id: 0,
            next: 0,
            sg_list: &raw mut into,
            num_sge: 1,
            opcode: WR_RDMA_READ,
            flags_and_immediate: [0; 2],
            remote_addr: from.address,
            rkey: from.key,
            other_operations: [0; _],
        };
        let mut refused = null_mut();
        // SAFETY: the request and its segment are copied during the call, and the caller vouches for the memory.
        done("post a read", unsafe {
            ((*self.port.domain.context).post_send)(self.qp, &raw mut request, &raw mut refused)
        })
    }

    /// Waits until reads have completed, and returns how many.
    pub(crate) async fn completed(&mut self) -> Result<usize, String> {
        assert_eq!(self.end, End::Reader, "only a reader has a channel");
        if let completed @ 1.. = self.poll()? {
            return Ok(completed);
        }
        // SAFETY: the descriptor is closed only when the queue pair is dropped, which is borrowed here.
        let channel = unsafe { AsyncFd::register_with_interest(self.fd(), Interest::READABLE) };
        let channel = channel.map_err(|error| error.to_string())?;
        loop {
            // SAFETY: the completion queue exists.
            done("ask for an event", unsafe { ((*self.port.domain.context).req_notify_cq)(self.cq, 0) })?;
            // What completed before that has no event.
            if let completed @ 1.. = self.poll()? {
                return Ok(completed);
            }
            channel.readable().await.map_err(|error| error.to_string())?.clear_ready();
            self.take_events();
        }
    }

    fn poll(&mut self) -> Result<usize, String> {
        let domain = &self.port.domain;
        let mut completions = [Completion::default(); READS_MAX];
        // SAFETY: the completion queue exists, and there is room for so many.
        let count = unsafe { ((*domain.context).poll_cq)(self.cq, READS_MAX as i32, completions.as_mut_ptr()) };
        let count = usize::try_from(count).map_err(|_| "cannot poll for completions")?;
        let Some(failed) = completions[..count].iter().find(|one| one.status != WC_SUCCESS) else { return Ok(count) };
        // SAFETY: the library has a static text for any status.
        let status = unsafe { CStr::from_ptr((domain.verbs.wc_status_str)(failed.status)) };
        Err(format!("a read failed: {}", status.to_string_lossy()))
    }

    /// Events that are taken have to be acknowledged, or destroying the completion queue would wait for that.
    fn take_events(&mut self) {
        let verbs = self.port.domain.verbs;
        let mut cq = null_mut();
        let mut context = null_mut();
        // SAFETY: the channel exists and does not block, and its events are of the one completion queue.
        unsafe {
            while (verbs.get_cq_event)(self.channel, &raw mut cq, &raw mut context) == 0 {
                (verbs.ack_cq_events)(cq, 1);
            }
        }
    }

    fn fd(&self) -> RawFd {
        // SAFETY: only a reader asks, whose channel exists.
        unsafe { (*self.channel).fd }
    }

    fn modify(&mut self, what: &str, mut attributes: QpAttributes, set: u32) -> Result<(), String> {
        // SAFETY: the queue pair exists, and the attributes are read during the call.
        done(what, unsafe { (self.port.domain.verbs.modify_qp)(self.qp, &raw mut attributes, QP_STATE | set) })
    }
}

impl Drop for QueuePair {
    fn drop(&mut self) {
        let verbs = self.port.domain.verbs;
        if !self.qp.is_null() {
            // Either of the two stops the device. Both fail only if it is gone.
            let stopped =
                self.modify("stop a queue pair", QpAttributes { qp_state: QPS_ERR, ..QpAttributes::default() }, 0);
            // SAFETY: the queue pair exists, and is not used again.
            if let Err(why) = stopped.or(done("destroy a queue pair", unsafe { (verbs.destroy_qp)(self.qp) })) {
                tracing::error!(port = self.port.name, "the RDMA device has failed: {why}");
            }
        }
        // SAFETY: each is destroyed after what was created of it.
        unsafe {
            if !self.cq.is_null() {
                (verbs.destroy_cq)(self.cq);
            }
            if !self.channel.is_null() {
                (verbs.destroy_comp_channel)(self.channel);
            }
        }
    }
}
