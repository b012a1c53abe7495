//! Links: each node has a queue per direction of its network, and one for its disk; each replica has one for loads from
//! host memory to its device.

use crate::Setup;

/// For each link, the time at which it is free.
#[derive(Debug)]
pub(crate) struct Links {
    out_s: Vec<f64>,
    in_s: Vec<f64>,
    disk_s: Vec<f64>,
    host_s: Vec<f64>,
    peer_bytes_per_s: f64,
    disk_bytes_per_s: f64,
    host_bytes_per_s: f64,
    pub(crate) fetched_bytes: f64,
}

impl Links {
    pub(crate) fn new(setup: &Setup) -> Self {
        let idle = || vec![0.0; setup.nodes()];
        Self {
            out_s: idle(),
            in_s: idle(),
            disk_s: idle(),
            host_s: vec![0.0; setup.replicas],
            peer_bytes_per_s: setup.peer_bytes_per_s,
            disk_bytes_per_s: setup.disk.map_or(0.0, |disk| disk.bytes_per_s),
            host_bytes_per_s: setup.host.map_or(0.0, |host| host.bytes_per_s),
            fetched_bytes: 0.0,
        }
    }

    /// When a fetch that begins now would be done.
    pub(crate) fn fetched_at(&self, now_s: f64, from: usize, to: usize, bytes: f64) -> f64 {
        self.begin(now_s, from, to) + bytes / self.peer_bytes_per_s + Setup::PEER_RTT_S
    }

    /// Begins a fetch. Returns when it is done.
    pub(crate) fn fetch(&mut self, now_s: f64, from: usize, to: usize, bytes: f64) -> f64 {
        let done = self.begin(now_s, from, to) + bytes / self.peer_bytes_per_s;
        (self.out_s[from], self.in_s[to]) = (done, done);
        self.fetched_bytes += bytes;
        done + Setup::PEER_RTT_S
    }

    /// Begins a load from host memory to a replica's device. Returns when it is done.
    pub(crate) fn load(&mut self, now_s: f64, replica: usize, bytes: f64) -> f64 {
        let done = now_s.max(self.host_s[replica]) + bytes / self.host_bytes_per_s;
        self.host_s[replica] = done;
        done
    }

    /// Begins to read from a node's disk. Returns when it is done.
    pub(crate) fn read(&mut self, now_s: f64, node: usize, bytes: f64) -> f64 {
        let done = now_s.max(self.disk_s[node]) + bytes / self.disk_bytes_per_s;
        self.disk_s[node] = done;
        done
    }

    fn begin(&self, now_s: f64, from: usize, to: usize) -> f64 {
        now_s.max(self.out_s[from]).max(self.in_s[to])
    }
}
