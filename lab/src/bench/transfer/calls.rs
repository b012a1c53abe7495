//! Latency of small calls between two nodes while blocks move between two others, compared with the same calls while no
//! blocks move. All nodes share the machine's cores, as on a busy host.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::anyhow;
use weft_service::certs::Ca;
use weft_transport::{Fabric, Profile, Routes, Target};
use weft_types::{Role, methods};

use super::MEDIUM;
use super::side::{Receiver, Sender, Side, bind, facing};
use crate::bench::latencies::Latencies;
use crate::bench::measure::Effort;
use crate::bench::outcome::Bar;

/// Longest call: far above what any takes.
const DEADLINE: Duration = Duration::from_secs(5);

methods! {
    Ping = 60_000, "ping": () => ();
}

pub(super) fn bars(effort: Effort, ca: &Ca) -> anyhow::Result<[Bar; 2]> {
    let caller = Caller::start(ca, Ipv4Addr::LOCALHOST.into(), |called| called)?;
    let sender = Sender::start(ca, MEDIUM)?;
    let receiver = Receiver::start(ca, MEDIUM, sender.addr(), Profile::Bulk.into())?;
    Ok(compare("call_beside_blocks", "", &caller.beside(&receiver, &sender, 4, 5 * effort.round())?))
}

/// Bars for the results of [`Caller::beside`].
pub(super) fn compare(id: &str, way: &str, [alone, beside]: &[Latencies; 2]) -> [Bar; 2] {
    [("p50", 0.5), ("p99", 0.99)].map(|(quantile, share)| {
        let micros = |latencies: &Latencies| latencies.quantile(share) * 1e6;
        Bar::value(format!("{id}_{quantile}{way}"), micros(beside), "us").against(micros(alone))
    })
}

/// A node that calls another.
pub(super) struct Caller {
    side: Side,
    fabric: Fabric,
    to: Target,
    _called: (Side, Fabric),
}

impl Caller {
    /// `ip`: address of the called node. `image`: maps that address to the one at which the caller finds it.
    pub(super) fn start(ca: &Ca, ip: IpAddr, image: impl Fn(SocketAddr) -> SocketAddr) -> anyhow::Result<Self> {
        let side = Side::start("bench-caller")?;
        let called = Side::start("bench-called")?;
        let server = bind(&called, ca, "called", Profile::Control.into(), ip)?;
        let routes = Routes::new().rpc::<Ping, _, _>(&[Role::Node], |_, ()| std::future::ready(Ok(())));
        let serves = server.clone();
        called.run(async move { serves.serve(routes) })?;
        let to = Target { addr: image(server.local_addr()), role: Role::Node, name: None };
        let fabric = bind(&side, ca, "caller", Profile::Control.into(), facing(to.addr)?)?;
        let caller = Self { side, fabric, to, _called: (called, server) };
        // The first call establishes the connection.
        caller.call(Duration::ZERO)?;
        Ok(caller)
    }

    /// Makes calls for `time` while no blocks move, and then for `time` while blocks do.
    pub(super) fn beside(
        &self,
        receiver: &Receiver,
        sender: &Sender,
        in_flight: usize,
        time: Duration,
    ) -> anyhow::Result<[Latencies; 2]> {
        let alone = self.call(time)?;
        thread::scope(|scope| {
            let moving = scope.spawn(|| receiver.fetch(sender, in_flight, time));
            let beside = self.call(time)?;
            moving.join().map_err(|_| anyhow!("a fetch panicked"))??;
            anyhow::Ok([alone, beside])
        })
    }

    /// Makes one call after the other for `time`, and at least one.
    fn call(&self, time: Duration) -> anyhow::Result<Latencies> {
        let fabric = self.fabric.clone();
        let to = self.to.clone();
        self.side.run(async move {
            let began = Instant::now();
            let mut latencies = Latencies::default();
            loop {
                let asked = Instant::now();
                fabric.call::<Ping>(&to, &(), DEADLINE).await?;
                latencies.add(asked.elapsed());
                if began.elapsed() >= time {
                    return anyhow::Ok(latencies);
                }
            }
        })?
    }
}
