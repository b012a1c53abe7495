//! Delays and reorders packets: what a place sends goes through a TUN device to this process, which holds each packet
//! for a random time. netem does the same in kernels that have it; TUN is in all of them.
//!
//! ```text
//!   a process ── rule ─► late (TUN) ─► held here ─► late ── forwarded ─► eth0
//! ```

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result};
use rand::{RngExt, SeedableRng};
use rand_chacha::ChaCha8Rng;
use tappers::{Interface, Tun};
use tokio::task::JoinHandle;
use tokio::time::{Instant, interval};

use crate::network::{ip, run};

/// Name of the device in the network namespace of its place.
const DEVICE: &str = "late";
/// Routing table that leads to the device. A rule makes packets use it before the table that leads to the other places.
const TABLE: &str = "7";
/// Longest packet, the MTU of the links between places.
const PACKET_MAX: usize = 1500;
/// Interval at which packets are received, and due ones sent.
const LOOK: Duration = Duration::from_millis(1);
/// Most packets that are held at a time: 6 MB. Further ones are lost, as in a switch.
const HELD_MAX: usize = 4096;
/// Each packet is held for at least the longest delay divided by this.
const LEAST_PART: u32 = 4;

/// Delays the packets that a place sends, until it is ended.
#[derive(Debug)]
pub(crate) struct Late {
    namespace: String,
    holding: JoinHandle<()>,
}

impl Late {
    /// Delays everything that leaves `namespace` for `subnet`, by up to `by`.
    ///
    /// # Errors
    /// There is no TUN, or a tool failed.
    pub(crate) fn begin(namespace: &str, subnet: &str, by: Duration) -> Result<Self> {
        // The device is renamed after it has moved: in this namespace, another run may have one of the same name.
        let made = format!("late{}", std::process::id());
        let mut device = Tun::new_named(Interface::new(&made)?).context("this needs TUN: /dev/net/tun")?;
        device.set_nonblocking(true)?;
        ip(&["link", "set", &made, "netns", namespace, "name", DEVICE])?;
        ip(&["-n", namespace, "link", "set", DEVICE, "up"])?;
        // Packets that come back from the device have a local source address, which the kernel would drop by default.
        let forward = format!(
            "cd /proc/sys/net/ipv4 && echo 1 >ip_forward && echo 1 >conf/{DEVICE}/accept_local && echo 0 >conf/{DEVICE}/rp_filter && echo 0 >conf/all/rp_filter"
        );
        run(std::process::Command::new("ip").args(["netns", "exec", namespace, "sh", "-c", &forward]))?;
        ip(&["-n", namespace, "route", "add", subnet, "dev", DEVICE, "table", TABLE])?;
        ip(&["-n", namespace, "rule", "add", "iif", "lo", "lookup", TABLE])?;
        Ok(Self { namespace: namespace.to_owned(), holding: tokio::spawn(hold(device, by)) })
    }

    /// Stops delaying packets. Those that are held are lost.
    ///
    /// # Errors
    /// A tool failed.
    pub(crate) fn end(self) -> Result<()> {
        ip(&["-n", &self.namespace, "rule", "del", "iif", "lo", "lookup", TABLE])?;
        // Closing the device does not always remove it, and the next delay here needs its name.
        ip(&["-n", &self.namespace, "link", "del", DEVICE])
    }
}

impl Drop for Late {
    /// The kernel removes the device once it is closed.
    fn drop(&mut self) {
        self.holding.abort();
    }
}

async fn hold(device: Tun, by: Duration) {
    let mut dice = ChaCha8Rng::seed_from_u64(0);
    let mut held: BTreeMap<(Instant, u64), Vec<u8>> = BTreeMap::new();
    let mut buffer = vec![0; PACKET_MAX];
    let mut ticks = interval(LOOK);
    let mut number = 0;
    loop {
        let now = ticks.tick().await;
        while let Ok(bytes) = device.recv(&mut buffer) {
            if held.len() < HELD_MAX {
                number += 1;
                held.insert((now + dice.random_range(by / LEAST_PART..by), number), buffer[..bytes].to_vec());
            }
        }
        while let Some(packet) = held.first_entry().filter(|packet| packet.key().0 <= now) {
            // If the device's queue is full, the packet is lost.
            let _ = device.send(&packet.remove());
        }
    }
}
