//! Metrics of the fabric sockets of a process.

use std::time::Duration;

use prometheus::{IntCounter, IntCounterVec, IntGauge, IntGaugeVec};
use quinn::ConnectionStats;
use weft_transport_proto::VersionRange;
use weft_types::{by_label, metrics};

use crate::profile::Profile;

/// How often the counters of an open connection are updated.
const ACCOUNT_EVERY: Duration = Duration::from_secs(1);

metrics! {
    /// Metrics `weft_transport_*`. Registered once per process; clone is cheap.
    pub struct Metrics {
        /// Requests made to peers, by kind and outcome.
        requests: IntCounterVec("weft_transport_requests_total"; "kind", "outcome"),
        /// Requests from peers that were answered, by kind and outcome.
        served: IntCounterVec("weft_transport_served_total"; "kind", "outcome"),
        dials: Dials,
        /// Peers refused, by reason.
        refused: IntCounterVec("weft_transport_refused_peers_total"; "reason"),
        /// Connections made, by agreed protocol version. During an upgrade, the count of the old version stops rising
        /// once its last process is replaced.
        agreed: IntCounterVec("weft_transport_handshakes_total"; "version"),
        /// Open connections, by profile and direction: `in` if the peer opened them, `out` if this process did.
        connections: IntGaugeVec("weft_transport_connections"; "profile", "direction"),
        /// Bytes on the wire, without headers of UDP or TCP, by profile and direction.
        bytes: IntCounterVec("weft_transport_bytes_total"; "profile", "direction"),
        /// Connections over TCP whose blocks the kernel encrypts or decrypts.
        kernel_tls: IntCounter("weft_transport_kernel_tls_connections_total"),
        compressed: Compressed,
        /// Packets that were sent and lost, by profile.
        lost: IntCounterVec("weft_transport_lost_packets_total"; "profile"),
        /// When the certificate of this process expires, in seconds since 1970. Peers refuse it from then on.
        certificate_end: IntGauge("weft_transport_certificate_end_timestamp_seconds"),
        renewals: Renewals,
    }
}

by_label! {
    /// Connections attempted, by outcome.
    pub(crate) struct Dials("weft_transport_dials_total"; "outcome") {
        ok,
        refused,
        failed,
    }
}

by_label! {
    /// Certificate renewals while the process runs, by outcome. After a failed one, the previous certificate stays in
    /// use.
    pub(crate) struct Renewals("weft_transport_certificate_renewals_total"; "outcome") {
        ok,
        failed,
    }
}

by_label! {
    /// Bytes of blocks that were sent compressed, on slow links, and on others to try it: `plain` is their size before,
    /// and `sent` what was left to send.
    pub(crate) struct Compressed("weft_transport_compressed_bytes_total"; "size") {
        plain,
        sent,
    }
}

/// Value of the profile label for blocks over TCP.
const BY_TCP: &str = "bulk_tcp";
/// Kinds of requests.
const KINDS: [&str; 3] = ["call", "subscribe", "fetch"];
/// Reasons for refusing a peer: those of [`crate::trust::PeerRefusal::reason`], a role that may not make the request,
/// and too many connections.
const REFUSED: [&str; 10] = [
    "no_certificate",
    "untrusted",
    "expired",
    "revoked",
    "unnamed",
    "cluster",
    "role",
    "version",
    "forbidden",
    "too_many",
];

/// Which side opened a connection, or where its bytes go.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Direction {
    In,
    Out,
}

impl Direction {
    const fn as_str(self) -> &'static str {
        match self {
            Self::In => "in",
            Self::Out => "out",
        }
    }
}

/// Counters of one TCP connection.
#[derive(Debug)]
pub(crate) struct TcpMetrics {
    open: IntGauge,
    received: IntCounter,
    sent: IntCounter,
    kernel_tls: IntCounter,
}

impl TcpMetrics {
    pub(crate) fn by_kernel(&self) {
        self.kernel_tls.inc();
    }

    pub(crate) fn received(&self, bytes: usize) {
        self.received.inc_by(bytes as u64);
    }

    pub(crate) fn sent(&self, bytes: usize) {
        self.sent.inc_by(bytes as u64);
    }
}

impl Drop for TcpMetrics {
    fn drop(&mut self) {
        self.open.dec();
    }
}

impl Metrics {
    /// Creates every series at zero. If a series appeared only with its first event, Prometheus could not compute a
    /// rate for that event. `versions` are those that can be agreed on.
    pub(crate) fn begin(&self, versions: VersionRange) {
        for version in versions.min()..=versions.max() {
            self.agreed.with_label_values(&[version.to_string()]);
        }
        for kind in KINDS {
            self.requests.with_label_values(&[kind, "ok"]);
            self.served.with_label_values(&[kind, "ok"]);
        }
        for reason in REFUSED {
            self.refused.with_label_values(&[reason]);
        }
        for profile in [Profile::Control, Profile::Bulk] {
            self.lost.with_label_values(&[profile.as_str()]);
        }
        for profile in [Profile::Control.as_str(), Profile::Bulk.as_str(), BY_TCP] {
            for direction in ["in", "out"] {
                self.connections.with_label_values(&[profile, direction]);
                self.bytes.with_label_values(&[profile, direction]);
            }
        }
    }

    /// Counts a connection that has agreed on this version.
    pub(crate) fn agreed(&self, version: u16) {
        self.agreed.with_label_values(&[version.to_string()]).inc();
    }

    /// Counts a block that was sent compressed.
    pub(crate) fn compressed(&self, plain: u64, sent: u64) {
        self.compressed.plain.inc_by(plain);
        self.compressed.sent.inc_by(sent);
    }

    /// Sets when the certificate in use expires.
    pub(crate) fn certified_until(&self, seconds: i64) {
        self.certificate_end.set(seconds);
    }

    /// Counts a renewal. `until` is when the new certificate expires, or `None` if the renewal failed.
    pub(crate) fn renewed(&self, until: Option<i64>) {
        match until {
            Some(seconds) => {
                self.certified_until(seconds);
                self.renewals.ok.inc();
            }
            None => self.renewals.failed.inc(),
        }
    }

    /// Updates the counters of one QUIC connection until it ends.
    pub(crate) async fn account(self, connection: quinn::Connection, profile: Profile, direction: Direction) {
        let open = self.connections.with_label_values(&[profile.as_str(), direction.as_str()]);
        open.inc();
        let mut before = ConnectionStats::default();
        loop {
            let ended = tokio::time::timeout(ACCOUNT_EVERY, connection.closed()).await.is_ok();
            let now = connection.stats();
            self.add(profile, &before, &now);
            before = now;
            if ended {
                break;
            }
        }
        open.dec();
    }

    /// Counters of a new TCP connection, which counts as open until they are dropped.
    pub(crate) fn tcp_connection(&self, direction: Direction) -> TcpMetrics {
        let open = self.connections.with_label_values(&[BY_TCP, direction.as_str()]);
        open.inc();
        let bytes = |direction| self.bytes.with_label_values(&[BY_TCP, direction]);
        TcpMetrics { open, received: bytes("in"), sent: bytes("out"), kernel_tls: self.kernel_tls.clone() }
    }

    fn add(&self, profile: Profile, before: &ConnectionStats, now: &ConnectionStats) {
        let bytes = |direction| self.bytes.with_label_values(&[profile.as_str(), direction]);
        bytes("in").inc_by(now.udp_rx.bytes - before.udp_rx.bytes);
        bytes("out").inc_by(now.udp_tx.bytes - before.udp_tx.bytes);
        self.lost.with_label_values(&[profile.as_str()]).inc_by(now.path.lost_packets - before.path.lost_packets);
    }
}
