//! Exchange with other routers in front of the same engines. Each is polled for the requests that it has in flight at
//! each endpoint, for sessions that pause or go on, and for the prompts that it sent there: without metadata for all, and
//! otherwise for those that the index does not list yet.
//!
//! Each router only knows its own requests, and without this, all of them would take the same endpoint for idle. It is
//! best effort: a router that does not answer is left out, and nothing waits for it.

mod methods;
mod report;
mod without_metadata;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::net::lookup_host;
use tokio::time::{MissedTickBehavior, interval, timeout};
use tokio_util::sync::{CancellationToken, DropGuard};
use tracing::{info, warn};
use weft_policy::Load;
use weft_service::admin::Page;
use weft_service::run::chain;
use weft_transport::{Fabric, Routes, Target};
use weft_types::{EndpointId, Role};

use self::methods::{
    ComingPrompts, ComingRequest, ComingResponse, InFlight, InFlightRequest, Loads, LoadsResponse, PauseEvents,
    PausesRequest, PausesResponse,
};
pub(crate) use self::report::gather;
use self::without_metadata::AdminLink;
use crate::gateway::Gateway;
use crate::server::settled;

/// Polling interval: few requests come in between, and a handful of routers cost a thousandth of a core.
const EVERY: Duration = Duration::from_millis(100);
/// Every so many polls, it is also asked for pauses and turns: once a second.
const PAUSES_EVERY: u32 = 10;
/// Polling interval for a router that does not answer.
const EVERY_UNANSWERED: Duration = Duration::from_secs(1);
const WITHIN: Duration = Duration::from_millis(500);

/// Time between two lookups of the other routers' names.
const LOOK_EVERY: Duration = Duration::from_secs(5);

/// What other routers ask for on the admin port, if there is no metadata.
pub(crate) fn pages(gateway: &Arc<Gateway>) -> impl Iterator<Item = Page> + use<> {
    report::pages(&gateway.accounting).into_iter().chain([without_metadata::page(gateway)])
}

/// Serves this router's requests in flight to others, and polls the routers that `names` stand for, until `stop`. This
/// router may be among them, so that all can have the same list. `fabric`: `None` without metadata.
pub(crate) fn follow(fabric: Option<Fabric>, names: &[String], gateway: &Arc<Gateway>, stop: &CancellationToken) {
    if let Some(fabric) = &fabric {
        let loads = Arc::clone(&gateway.fleet);
        let in_flight = Arc::clone(&gateway.fleet);
        let coming = Arc::clone(&gateway.fleet);
        let prompts = Arc::clone(&gateway.prompts);
        let routes = Routes::new()
            .rpc::<Loads, _, _>(&[Role::Router], move |_, _| {
                let loads = loads.lock().loads(Instant::now());
                async move { Ok(LoadsResponse { loads }) }
            })
            .rpc::<InFlight, _, _>(&[Role::Router], move |_, _| {
                let loads = in_flight.lock().loads(Instant::now());
                async move { Ok(LoadsResponse { loads }.into()) }
            })
            .rpc::<ComingPrompts, _, _>(&[Role::Router], move |_, ComingRequest { after }| {
                let (prompts, next) = coming.lock().coming_after(Instant::now(), after);
                async move { Ok(ComingResponse { prompts, next }) }
            })
            .rpc::<PauseEvents, _, _>(&[Role::Router], move |_, PausesRequest { after }| {
                let (events, next) =
                    prompts.sessions.as_ref().map(|known| known.events_after(after)).unwrap_or_default();
                async move { Ok(PausesResponse { events, next }) }
            });
        fabric.serve(report::routes(routes, &gateway.accounting));
    }
    if !names.is_empty() {
        let finding = find(fabric, names.to_vec(), Arc::clone(gateway));
        tokio::spawn(stop.clone().run_until_cancelled_owned(finding));
    } else if fabric.is_some() {
        info!(
            "no other routers are configured, so their requests in flight are ignored: if there are any in front of the \
             same engines, set `routers` to the addresses of their `fabric`"
        );
    }
}

/// Looks the names up again and again, and polls the routers that they stand for. Both end when it is dropped.
async fn find(fabric: Option<Fabric>, names: Vec<String>, gateway: Arc<Gateway>) {
    if fabric.is_none() {
        // Reports about endpoints that are not known yet would be lost.
        settled(&gateway).await;
    }
    let mut polled: BTreeMap<SocketAddr, DropGuard> = BTreeMap::new();
    // Addresses of each name, from its last successful lookup: if a lookup fails, the routers may still be there.
    let mut stood_for: Vec<BTreeSet<SocketAddr>> = vec![BTreeSet::new(); names.len()];
    let mut numbers = 0..;
    let is_other = |addr: &SocketAddr| fabric.as_ref().is_none_or(|fabric| !is_ours(*addr, fabric.local_addr()));
    let mut ticks = interval(LOOK_EVERY);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        let mut unknown = Vec::new();
        for (name, addrs) in names.iter().zip(&mut stood_for) {
            match lookup_host(name).await {
                Ok(found) => {
                    *addrs = found.filter(is_other).collect();
                    // A router with an address of each family would count twice.
                    if addrs.iter().any(SocketAddr::is_ipv4) {
                        addrs.retain(SocketAddr::is_ipv4);
                    }
                }
                Err(error) => unknown.push(format!("{name} cannot be looked up: {error}")),
            }
        }
        gateway.faults.set("routers", (!unknown.is_empty()).then(|| unknown.join("; ")));
        polled.retain(|addr, _| stood_for.iter().any(|addrs| addrs.contains(addr)));
        for addr in stood_for.iter().flatten().copied() {
            polled.entry(addr).or_insert_with(|| {
                let link = Link::to(addr, fabric.as_ref(), &gateway);
                let number = numbers.next().expect("there are more numbers than routers");
                let other = Other {
                    number,
                    addr,
                    in_flight: None,
                    heard_of_coming: 0,
                    heard_of_pauses: 0,
                    gateway: Arc::clone(&gateway),
                };
                let stop = CancellationToken::new();
                tokio::spawn(stop.clone().run_until_cancelled_owned(other.poll(link)));
                stop.drop_guard()
            });
        }
        *gateway.other_routers.lock() = polled.keys().copied().collect();
    }
}

/// Whether this is the address of this router itself, which is bound at `local`. If that is a wildcard address, a
/// socket can be bound to each of this host's addresses, and to no other.
fn is_ours(addr: SocketAddr, local: SocketAddr) -> bool {
    let any = local.ip().is_unspecified() && addr.port() == local.port();
    addr == local || any && UdpSocket::bind((addr.ip(), 0)).is_ok()
}

/// How another router is polled.
enum Link {
    Fabric(Fabric, Target),
    Admin(AdminLink),
}

/// What another router tells.
struct Told {
    loads: Vec<(EndpointId, Load)>,
    /// `None`, here and below: it was not asked, or does not know.
    coming: Option<ComingResponse>,
    pauses: Option<PausesResponse>,
}

impl Link {
    fn to(addr: SocketAddr, fabric: Option<&Fabric>, gateway: &Arc<Gateway>) -> Self {
        match fabric {
            Some(fabric) => Self::Fabric(fabric.clone(), Target { addr, role: Role::Router, name: None }),
            None => Self::Admin(AdminLink::new(gateway, addr)),
        }
    }

    /// Polls the other router. `Ok(None)`: it is this router itself. `coming_after`: number for [`ComingRequest`].
    /// `pauses_after`: also asks for the pauses after this number.
    async fn ask(&mut self, coming_after: u64, pauses_after: Option<u64>) -> Result<Option<Told>, String> {
        let (fabric, target) = match self {
            Self::Fabric(fabric, target) => (fabric, target),
            Self::Admin(link) => {
                let answer = timeout(AdminLink::WITHIN, link.ask()).await;
                return answer.unwrap_or_else(|late| Err(late.to_string()));
            }
        };
        let answer = match fabric.call::<Loads>(target, &InFlightRequest {}, WITHIN).await {
            Err(_) => fabric.call::<InFlight>(target, &InFlightRequest {}, WITHIN).await.map(LoadsResponse::from),
            told => told,
        };
        let loads = answer.map_err(|error| chain(&error))?.loads;
        let mut told = Told { loads, coming: None, pauses: None };
        // An older release refuses all that follows. It is left out then, as if nothing were known.
        if told.loads.iter().any(|(_, load)| load.waiting > 0) {
            told.coming =
                fabric.call::<ComingPrompts>(target, &ComingRequest { after: coming_after }, WITHIN).await.ok();
        }
        if let Some(after) = pauses_after {
            told.pauses = fabric.call::<PauseEvents>(target, &PausesRequest { after }, WITHIN).await.ok();
        }
        Ok(Some(told))
    }
}

struct Other {
    number: usize,
    addr: SocketAddr,
    /// Requests in flight in its last answer; `None`: it did not answer.
    in_flight: Option<i64>,
    /// Numbers with which its last answers about coming prompts and about pauses ended.
    heard_of_coming: u64,
    heard_of_pauses: u64,
    gateway: Arc<Gateway>,
}

impl Other {
    async fn poll(mut self, mut link: Link) {
        let mut ticks = interval(EVERY);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut polls = 0_u32;
        let mut heard_of_turns = 0;
        loop {
            ticks.tick().await;
            let pauses_after = polls.is_multiple_of(PAUSES_EVERY).then_some(self.heard_of_pauses);
            let in_flight = match link.ask(self.heard_of_coming, pauses_after).await {
                // It is this router itself.
                Ok(None) => return,
                Ok(Some(Told { loads, coming, pauses })) => {
                    if let Some((heard, sessions)) = pauses.zip(self.gateway.prompts.sessions.as_ref()) {
                        self.heard_of_pauses = heard.next;
                        sessions.add_remote(&heard.events);
                    }
                    let requests = loads.iter().map(|(_, load)| i64::from(load.in_flight)).sum();
                    let mut fleet = self.gateway.fleet.lock();
                    fleet.update_remote_load(Instant::now(), self.number, loads);
                    if let Some(ComingResponse { prompts, next }) = coming {
                        self.heard_of_coming = next;
                        fleet.add_remote_coming(Instant::now(), prompts);
                    }
                    Some(requests)
                }
                Err(reason) => {
                    if self.in_flight.is_some() || polls == 0 {
                        warn!(addr = %self.addr,
                            "another router does not answer, so its requests in flight are ignored: {reason}");
                    }
                    ticks.reset_after(EVERY_UNANSWERED);
                    None
                }
            };
            if in_flight.is_some() && self.in_flight.is_none() {
                info!(addr = %self.addr, "another router answers: its requests in flight are taken into account");
            }
            self.set_in_flight(in_flight);
            if in_flight.and(pauses_after).is_some()
                && let Some(list) = link.turns(heard_of_turns).await
            {
                heard_of_turns = list.next;
                self.gateway.accounting.turns.add_remote(list);
            }
            polls = polls.wrapping_add(1);
        }
    }

    fn set_in_flight(&mut self, now: Option<i64>) {
        let before = self.in_flight;
        let metrics = &self.gateway.metrics.overall;
        metrics.other_routers.add(i64::from(now.is_some()) - i64::from(before.is_some()));
        metrics.others_in_flight.add(now.unwrap_or(0) - before.unwrap_or(0));
        self.in_flight = now;
    }
}

impl Drop for Other {
    fn drop(&mut self) {
        self.set_in_flight(None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_router_knows_itself_among_those_behind_a_name() {
        let is_ours = |addr: &str, local: &str| is_ours(addr.parse().unwrap(), local.parse().unwrap());
        assert!(is_ours("127.0.0.1:7420", "127.0.0.1:7420") && is_ours("127.0.0.1:7420", "0.0.0.0:7420"));
        // An address for documentation: nobody has it.
        assert!(!is_ours("192.0.2.1:7420", "0.0.0.0:7420"));
        assert!(!is_ours("127.0.0.1:7421", "0.0.0.0:7420") && !is_ours("127.0.0.2:7420", "127.0.0.1:7420"));
    }
}
