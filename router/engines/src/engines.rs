//! All engines that the router knows, and the models that they serve. An engine counts once, even if several sources
//! know it.
//!
//! ```text
//!   roster ────┐             ┌──► Models, for requests
//!   Discovery ─┴─► Engines ──┤
//!                  │  ▲      └──► Published, for those that publish what they have cached
//!                  ▼  │ what they serve
//!                 engines
//! ```
//! An engine that no source knows any more gets no new requests, and finishes those that it has.

mod ask;
mod engine;
pub(crate) mod limits;
mod registrations;

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval};
use tracing::{info, warn};
use weft_policy::Places;
use weft_types::{EndpointId, EndpointSpec, Incarnation, Roster};

use self::ask::{Answered, ask, ask_limits};
pub use self::engine::Engine;
use crate::discovery::{FoundEngine, Pods, Sources};
use crate::endpoint::{Endpoint, Program, place, trimmed};
use crate::kv_events::Published;
use crate::models::{Aliases, ModelCard, Models, Tokenizers};
use crate::services::Services;
use crate::tls::Trust;
use crate::unattached;
use crate::upstream::Upstream;

/// Flags by which operators pause endpoints. They outlive the engine: if it comes back, it is still paused.
pub type Paused = Arc<Mutex<BTreeMap<EndpointId, Arc<AtomicBool>>>>;

/// All known engines, and the sources that they are known from.
#[derive(Debug)]
pub struct Engines {
    rosters: watch::Receiver<Arc<Roster>>,
    sources: watch::Receiver<Sources>,
    upstream: Upstream,
    trust: Option<Arc<Trust>>,
    tokenizers: watch::Receiver<Tokenizers>,
    config: EnginesConfig,
    published: Option<Arc<Published>>,
    known: BTreeMap<EndpointId, Engine>,
    services: Services,
    /// The models that these engines serve.
    models: Arc<Models>,
    /// Flags by which operators pause them.
    pub paused: Paused,
    /// Current faults of engines and models. Each is logged once, when it appears.
    faults: BTreeSet<String>,
    /// Engines whose lists were taken in, and have yet to be passed on.
    newly_listed: Vec<Arc<Endpoint>>,
}

/// What [`Engines`] need to know of the configuration.
#[derive(Clone, Debug, Default)]
pub struct EnginesConfig {
    /// Names that stand for models of the engines.
    pub aliases: Aliases,
    /// Ask engines which program they are, even if their models are configured: callers may have salts, which not every
    /// program keeps apart on every path.
    pub asks_all: bool,
}

impl Engines {
    /// Time until an engine that did not list its models is asked again.
    const ASK_AGAIN: Duration = Duration::from_secs(1);
    /// Time until an engine that did is asked again: adapters are loaded while it runs.
    const ASK_EVERY: Duration = Duration::from_secs(30);
    /// Maximum number of engines that are asked at the same time.
    const ASKED_MAX: usize = 64;

    /// Starts without any engine: [`Engines::models`] finds them.
    pub fn new(
        config: EnginesConfig,
        rosters: watch::Receiver<Arc<Roster>>,
        sources: watch::Receiver<Sources>,
        upstream: Upstream,
        trust: Option<Arc<Trust>>,
        tokenizers: watch::Receiver<Tokenizers>,
        published: Option<Arc<Published>>,
    ) -> Self {
        let (known, services, models, paused, faults, newly_listed) = Default::default();
        Self {
            rosters,
            sources,
            upstream,
            trust,
            tokenizers,
            config,
            published,
            known,
            services,
            models,
            paused,
            faults,
            newly_listed,
        }
    }

    /// Passes on the models whenever the roster, the sources or the engines' own lists change, until dropped.
    pub async fn run(mut self, pass_on: impl Fn(Arc<Models>)) {
        let mut asked = JoinSet::<Answered>::new();
        let places = Arc::new(Semaphore::new(Self::ASKED_MAX));
        let mut ticks = interval(Self::ASK_AGAIN);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut gauged = JoinSet::new();
        let mut rounds = interval(Places::READ_EVERY);
        rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                Ok(()) = self.rosters.changed() => self.update(&pass_on),
                Ok(()) = self.sources.changed() => self.update(&pass_on),
                Ok(()) = self.tokenizers.changed() => self.update(&pass_on),
                _ = ticks.tick() => {
                    let own = self.known.values().filter_map(|engine| engine.found.key.as_ref());
                    own.chain(&self.upstream.key).for_each(|key| key.read_again());
                }
                _ = rounds.tick(), if gauged.is_empty() => {
                    for engine in self.known.values().filter(|engine| engine.endpoint.limits.take_wanted()) {
                        gauged.spawn(ask_limits(self.upstream.clone(), Arc::clone(&engine.endpoint), Arc::clone(&places)));
                    }
                }
                Some(_) = gauged.join_next() => continue,
                Some(Ok(answer)) = asked.join_next() => {
                    let mut has_changed = self.take_answer(answer);
                    // After a start, thousands of engines may answer: take them together.
                    while let Some(Ok(answer)) = asked.try_join_next() {
                        has_changed |= self.take_answer(answer);
                    }
                    if has_changed {
                        self.update(&pass_on);
                    }
                    for endpoint in self.newly_listed.drain(..) {
                        endpoint.confirm_listing();
                    }
                    continue;
                }
            }
            let now = Instant::now();
            let asks_all = self.config.asks_all;
            for engine in self.known.values_mut().filter(|engine| engine.is_due(now, asks_all)) {
                engine.due = None;
                asked.spawn(ask(self.upstream.clone(), Arc::clone(&engine.endpoint), Arc::clone(&places)));
            }
        }
    }

    fn update(&mut self, pass_on: &impl Fn(Arc<Models>)) {
        let before = Arc::clone(&self.models);
        let models = self.models();
        let gone = before.endpoints().keys().filter(|id| !models.endpoints().contains_key(*id));
        let gone = gone.map(ToString::to_string).collect::<Vec<_>>().join(", ");
        info!(models = models.names().count(), endpoints = models.endpoints().len(), gone, "the endpoints changed");
        pass_on(models);
    }

    /// Determines which engines there are now, and what they serve. What is known about an engine is kept for as long
    /// as it stays the same.
    pub fn models(&mut self) -> Arc<Models> {
        let roster = Arc::clone(&self.rosters.borrow_and_update());
        let mut old = take(&mut self.known);
        let faults = take(&mut self.faults);
        let found = named(&self.sources.borrow_and_update(), &old);
        for spec in roster.endpoints.values() {
            self.keep(&spec.id, registered(spec), Some(spec.incarnation), &mut old);
        }
        registrations::check(&roster, &mut self.known, &mut self.faults);
        let mut places = BTreeMap::<String, Vec<EndpointId>>::new();
        for (id, engine) in self.known.iter().filter(|(_, engine)| !engine.endpoint.is_replaced()) {
            for place in engine.places() {
                places.entry(place).or_default().push(id.clone());
            }
        }
        let mut listed = BTreeMap::new();
        let mut in_sources = BTreeSet::new();
        for (name, one) in found {
            let place = one.place();
            let ids = match places.get(&place) {
                // It is in the roster, too. One engine must be probed, paused and counted as one, whichever sources
                // know it.
                Some(ranks) => {
                    for id in ranks {
                        _ = self.flag(id, &place, true, &old);
                    }
                    ranks.clone()
                }
                None => {
                    let url: Vec<_> = one.url.split('#').map(|part| trimmed(part).to_owned()).collect();
                    let its = listed.entry((one.at, url)).or_insert_with(|| self.free_name(name, &one));
                    if its.is_none() {
                        let id = &one.id;
                        let url = &one.url;
                        self.faults.insert(format!(
                            "endpoint {id} at {url} gets no requests, since another one has the same name. Give it \
                             another name, or the same URL if they are one engine"
                        ));
                    }
                    its.iter().cloned().collect()
                }
            };
            for id in &ids {
                self.keep(id, one.clone(), None, &mut old);
            }
            in_sources.extend(ids);
        }
        for engine in self.known.values().filter(|engine| !engine.endpoint.is_registered) {
            // They stay separate, since different names with one address may also be engines behind one proxy.
            if let Some(ids) = engine.looked_up.and_then(|at| places.get(&at.to_string())) {
                let id = &engine.endpoint.id;
                let registered = &ids[0];
                self.faults.insert(format!(
                    "endpoints {id} and {registered} have the same address. If they are one engine, it is counted \
                     twice: remove {id} from the configuration, since its node registers it"
                ));
            }
        }
        for Engine { endpoint, found, .. } in self.known.values() {
            endpoint.key.store(found.key.clone());
        }
        let unattached_pods = self.follow_pods(&roster, &in_sources);
        self.paused.lock().retain(|id, paused| self.known.contains_key(id) || paused.load(Ordering::Relaxed));
        if let Some(published) = &self.published {
            published.keep(&self.known);
        }
        let tokenizers = self.tokenizers.borrow_and_update().clone();
        let aliases = &self.config.aliases;
        let mut models =
            Models::new(&roster, &self.known, &self.services, &tokenizers, aliases, &self.models, &mut self.faults);
        models.unattached_pods = unattached_pods;
        self.check_aliases(&models);
        for fault in self.faults.difference(&faults) {
            warn!("{fault}");
        }
        self.models = Arc::new(models);
        Arc::clone(&self.models)
    }

    /// Tells each engine whether its pod is ready, whichever source knows the engine, and follows the Services. Returns the
    /// number of pods whose engine has not attached.
    fn follow_pods(&mut self, roster: &Roster, in_sources: &BTreeSet<EndpointId>) -> usize {
        let sources = self.sources.borrow();
        let sources: Vec<_> = sources.iter().flatten().collect();
        let pods = Pods::new(sources.iter().flat_map(|found| &found.pods));
        for (id, engine) in &self.known {
            let is_unready = engine.address().is_some_and(|at| pods.is_unready(id, at));
            if engine.endpoint.set_unready(is_unready) {
                info!(endpoint = %id, ready = !is_unready, "an engine's pod has changed: ready ones are preferred");
            }
        }
        self.services.update(&sources, roster, &self.known, in_sources, &self.models);
        unattached::pods(&sources, &self.known).len()
    }

    /// Reports models in `aliases` that no engine serves, once all engines have listed theirs.
    fn check_aliases(&mut self, models: &Models) {
        let have_answered = self.sources.borrow().iter().all(Option::is_some);
        if !have_answered || self.known.is_empty() || self.known.values().any(Engine::has_yet_to_list) {
            return;
        }
        for (alias, shares) in &self.config.aliases {
            for name in shares.keys().filter(|name| models.get_served(name).is_none()) {
                self.faults.insert(format!(
                    "alias {alias} sends no requests to model {name}, since no engine lists it. If its engines are \
                     running, the model has another name: see /v1/models"
                ));
            }
        }
    }

    /// Keeps an engine under this name, with the state of the `old` one if that is the same engine.
    fn keep(
        &mut self,
        id: &EndpointId,
        found: FoundEngine,
        incarnation: Option<Incarnation>,
        old: &mut BTreeMap<EndpointId, Engine>,
    ) {
        if let Some(there) = self.known.get_mut(id) {
            if !there.endpoint.is_registered && there.found.id != found.id {
                self.faults.insert(format!(
                    "endpoints {} and {} are the same engine, which is used as {id}: list it only once",
                    there.found.id, found.id
                ));
            }
            return there.merge(found);
        }
        let lists_models = found.models.is_empty();
        let before = old.remove(id).filter(|one| one.found.url == found.url && one.found.at == found.at);
        let looked_up = before.as_ref().and_then(|one| one.looked_up);
        if let Some(same) = before.filter(|one| one.incarnation == incarnation) {
            self.known.insert(id.clone(), Engine { found, lists_models, ..same });
            return;
        }
        let made = match incarnation {
            Some(_) => Endpoint::of_roster(id.clone(), &found.url, self.trust.as_ref()),
            None => Endpoint::new(id.clone(), &found.url, self.trust.as_ref()),
        };
        let endpoint = match made {
            Ok(endpoint) => endpoint,
            Err(error) => {
                self.faults.insert(format!("{error}; it gets no requests"));
                return;
            }
        };
        info!(endpoint = %id, url = %found.url, at = found.at.map(display), "found an engine");
        let paused = self.flag(id, &found.place(), incarnation.is_some(), old);
        let endpoint = Arc::new(endpoint.known_as(found.at, paused));
        let since = Instant::now();
        let listed = Vec::new();
        let due = Some(since);
        let last_error = None;
        let engine = Engine {
            endpoint,
            found,
            incarnation,
            host: None,
            is_orphan: false,
            looked_up,
            since,
            lists_models,
            listed,
            due,
            last_error,
        };
        self.known.insert(id.clone(), engine);
    }

    /// The flag that pauses the engine with this name at this place. An engine may get another name when it joins or
    /// leaves the roster. If it was paused under the other name, it stays paused, and either name resumes it.
    fn flag(
        &self,
        id: &EndpointId,
        place: &str,
        is_registered: bool,
        old: &BTreeMap<EndpointId, Engine>,
    ) -> Arc<AtomicBool> {
        let renamed = old.values().find(|one| {
            let may_be = one.endpoint.is_registered != is_registered && one.endpoint.is_paused();
            may_be && one.places().any(|its| its == place)
        });
        let mut flags = self.paused.lock();
        let flag = Arc::clone(flags.entry(id.clone()).or_default());
        if let Some(renamed) = renamed {
            flag.store(true, Ordering::Relaxed);
            flags.insert(renamed.endpoint.id.clone(), Arc::clone(&flag));
        }
        flag
    }

    /// Finds a name for an engine that no engine at another place has. In this order: the name that it `had`; the one
    /// from its source; that with its port, as a pod may have several engines; that with its address, as other
    /// namespaces may have a pod of the same name. `None`: all are taken, and its address is not known.
    fn free_name(&self, had: Option<EndpointId>, one: &FoundEngine) -> Option<EndpointId> {
        let first =
            self.known.get(&one.id).filter(|first| !first.endpoint.is_registered).and_then(|first| first.found.at);
        let is_there = |at: &SocketAddr| first.is_some_and(|first| first.ip() == at.ip());
        let by_port = one.at.filter(is_there).and_then(|at| format!("{}-{}", one.id, at.port()).parse().ok());
        let names = [had, Some(one.id.clone()), by_port, one.at.map(|at| name_at(&one.id, at))];
        let is_free = |name: &EndpointId| self.known.get(name).is_none_or(|other| other.found.place() == one.place());
        names.into_iter().flatten().find(is_free)
    }

    /// Takes in an engine's answer. Returns whether its models or its address have changed.
    fn take_answer(&mut self, (endpoint, looked_up, answer): Answered) -> bool {
        // Another engine may have taken its name since.
        let engine = self.known.get_mut(&endpoint.id).filter(|engine| Arc::ptr_eq(&engine.endpoint, &endpoint));
        let Some(engine) = engine else { return false };
        // The address only serves to find engines that are in the roster, too, and some names resolve differently each
        // time.
        let counts = !self.rosters.borrow().endpoints.is_empty();
        let is_elsewhere = counts && looked_up.is_some() && engine.looked_up != looked_up;
        engine.looked_up = looked_up.or(engine.looked_up);
        let answer = match answer {
            Ok((listed, _)) if listed.is_empty() && engine.has_yet_to_list() => Err("its list is empty".to_owned()),
            answer => answer,
        };
        match answer {
            Ok((listed, program)) => {
                endpoint.set_program(program);
                endpoint.limits.set_context(listed.iter().filter_map(|model| model.max_model_len).max());
                let is_complete = endpoint.program() != Some(Program::Sglang(None));
                engine.due = Some(Instant::now() + if is_complete { Self::ASK_EVERY } else { Self::ASK_AGAIN });
                engine.last_error = None;
                self.newly_listed.extend(engine.lists_models.then(|| Arc::clone(&endpoint)));
                // Without its `/server_info`, an SGLang may have another name than it was started with.
                let was_renamed = |card: &ModelCard| engine.listed.iter().any(|it| it.other_names.contains(&card.id));
                let is_same = engine.listed == listed || (!is_complete && listed.first().is_some_and(was_renamed));
                if engine.lists_models && !is_same {
                    let models = listed.iter().map(|model| model.id.as_str()).collect::<Vec<_>>().join(", ");
                    info!(endpoint = %endpoint.id, models, "an engine lists its models");
                    engine.listed = listed;
                    return true;
                }
            }
            Err(reason) => {
                engine.due = Some(Instant::now() + Self::ASK_AGAIN);
                if engine.last_error.as_ref() != Some(&reason) && !endpoint.is_unready() {
                    let id = &endpoint.id;
                    let url = &endpoint.url;
                    warn!(endpoint = %id, %url, "an engine does not list its models at /v1/models, retrying: {reason}");
                    engine.last_error = Some(reason);
                }
            }
        }
        is_elsewhere
    }
}

/// An engine of metadata's roster, whose contracts say what it served when it attached.
fn registered(spec: &EndpointSpec) -> FoundEngine {
    let (id, url, at) = (spec.id.clone(), spec.url.clone(), place(&spec.url));
    FoundEngine { id, url, at, models: Vec::new(), takes_salt: true, events: None, key: None }
}

/// All engines that the sources found, each with its current name, if it has one. Those with a name come first, so that
/// they keep it when other engines leave.
fn named(sources: &Sources, known: &BTreeMap<EndpointId, Engine>) -> Vec<(Option<EndpointId>, FoundEngine)> {
    let names: BTreeMap<_, _> = known.iter().map(|(id, one)| ((&one.found.id, one.found.at), id)).collect();
    let with_name = |one: &FoundEngine| (names.get(&(&one.id, one.at)).copied().cloned(), one.clone());
    let mut found: Vec<_> = sources.iter().flatten().flat_map(|found| &found.engines).map(with_name).collect();
    found.sort_by_key(|(name, _)| name.is_none());
    found
}

/// A name for the engine at this address, where another engine has the name from its source.
fn name_at(name: &EndpointId, at: SocketAddr) -> EndpointId {
    let address = format!("{}-{}", at.ip(), at.port()).replace(':', "-");
    format!("{name}-{address}").parse().or_else(|_| address.parse()).expect("an address with dashes is a name")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::models::ModelCard;

    /// Engines, with a roster and one source that the tests control.
    struct Fixture {
        roster: watch::Sender<Arc<Roster>>,
        sources: watch::Sender<Sources>,
        engines: Engines,
    }

    impl Fixture {
        fn new() -> Self {
            let roster = watch::Sender::new(Arc::default());
            let sources = watch::Sender::new(Vec::new());
            const SOON: Duration = Duration::from_secs(2);
            let rosters = roster.subscribe();
            let found = sources.subscribe();
            let upstream = Upstream::new(SOON, SOON, None);
            let tokenizers = watch::Sender::new(Tokenizers::new()).subscribe();
            let engines = Engines::new(EnginesConfig::default(), rosters, found, upstream, None, tokenizers, None);
            Self { roster, sources, engines }
        }

        /// The models that result from at most one registered engine, and from engines found with these names and
        /// addresses.
        fn models(&mut self, registered: Option<EndpointSpec>, found: &[(&str, &str)]) -> Arc<Models> {
            let endpoints = registered.into_iter().map(|spec| (spec.id.clone(), spec)).collect();
            self.roster.send_replace(Arc::new(Roster { endpoints, ..Roster::default() }));
            let engine = |(id, at): &(&str, &str)| FoundEngine {
                id: id.parse().unwrap(),
                url: format!("http://{at}"),
                at: at.parse().ok(),
                models: vec!["m".to_owned()],
                takes_salt: true,
                events: None,
                key: None,
            };
            self.sources.send_replace(vec![Some(found.iter().map(engine).collect::<Vec<_>>().into())]);
            self.engines.models()
        }
    }

    /// `e1`, as its node registers it.
    fn e1(incarnation: u64, url: &str) -> Option<EndpointSpec> {
        let id = "e1".parse().unwrap();
        let incarnation = Incarnation::new(incarnation);
        Some(EndpointSpec { id, incarnation, url: url.to_owned(), node: None, ranks: 1, contracts: Vec::new() })
    }

    fn urls(models: &Models) -> Vec<(String, String)> {
        models.endpoints().iter().map(|(id, endpoint)| (id.to_string(), endpoint.url.clone())).collect()
    }

    #[test]
    fn engines_of_one_name_get_different_names_and_one_engine_counts_once() {
        let long = "x".repeat(60);
        let all = [("a", "10.0.0.1:80"), ("b", "10.0.0.2:80"), ("a", "10.0.0.1:81"), ("a", "10.0.0.2:81")];
        let again = [all[0], all[2], (&long, "[::1]:80"), (&long, "[::2]:80"), ("c", all[1].1), ("b", "gpu-1:80")];
        let mut fixture = Fixture::new();
        let models = fixture.models(None, &[&all[..], &again].concat());
        let ids: Vec<_> = models.endpoints().keys().map(ToString::to_string).collect();
        assert_eq!(ids, ["--2-80", "a", "a-10.0.0.2-81", "a-81", "b", &long]);
        for expected in ["b and c are the same engine", "b at http://gpu-1:80 gets no requests"] {
            assert!(fixture.engines.faults.iter().any(|fault| fault.contains(expected)), "{expected}");
        }
    }

    #[test]
    fn an_engine_keeps_its_name_when_its_namesake_leaves_and_another_comes() {
        let [first, second, third] = ["10.0.0.1:80", "10.0.0.2:80", "10.0.0.3:80"].map(|at| ("a", at));
        let mut fixture = Fixture::new();
        fixture.models(None, &[first, second]);
        let pair = |id: &str, url: &str| (id.to_owned(), url.to_owned());
        let expected = [pair("a", "http://10.0.0.3:80"), pair("a-10.0.0.2-80", "http://10.0.0.2:80")];
        assert_eq!(urls(&fixture.models(None, &[third, second])), expected);
    }

    #[test]
    fn an_engine_of_the_roster_that_is_also_found_counts_once_unless_its_url_is_unusable() {
        let mut fixture = Fixture::new();
        let pair = |id: &str, url: &str| (id.to_owned(), url.to_owned());
        let url = "http://10.0.0.1:80";
        let found = [("pod", "10.0.0.1:80")];
        assert_eq!(urls(&fixture.models(e1(1, url), &found)), [pair("e1", url)]);
        // Without `engine_tls`, an `https://` URL cannot be used.
        assert_eq!(urls(&fixture.models(e1(2, "https://10.0.0.1:80"), &found)), [pair("pod", url)]);
    }

    #[test]
    fn an_engine_that_comes_back_is_still_paused_whichever_source_knows_it() {
        let mut fixture = Fixture::new();
        let url = "http://10.0.0.1:80";
        let found = [("e1", "10.0.0.1:80")];
        let id: EndpointId = "e1".parse().unwrap();
        let flags = Arc::clone(&fixture.engines.paused);
        let pause = |paused| flags.lock().get(&id).map(|flag| flag.store(paused, Ordering::Relaxed)).is_some();
        fixture.models(e1(1, url), &[]);
        assert!(pause(true));
        fixture.models(None, &[]);
        assert!(fixture.models(e1(2, url), &[]).endpoints()[&id].is_paused());
        assert!(fixture.models(None, &found).endpoints()[&id].is_paused());
        fixture.models(None, &[]);
        assert!(pause(false), "it can be resumed before it is back");
        assert!(!fixture.models(e1(3, url), &[]).endpoints()[&id].is_paused());
        fixture.models(None, &[]);
        assert!(!pause(true), "the flag of an unknown engine that is not paused is dropped");
    }

    #[test]
    fn an_engine_that_is_paused_stays_so_under_another_name() {
        let mut fixture = Fixture::new();
        let url = "http://10.0.0.1:80";
        let found = [("pod", "10.0.0.1:80")];
        let flags = Arc::clone(&fixture.engines.paused);
        let pause = |name: &str, paused| {
            flags.lock()[&name.parse::<EndpointId>().unwrap()].store(paused, Ordering::Relaxed);
        };
        let mut is_paused = |registered, name: &str| {
            fixture.models(registered, &found).endpoints()[&name.parse::<EndpointId>().unwrap()].is_paused()
        };
        assert!(!is_paused(None, "pod"));
        pause("pod", true);
        assert!(is_paused(e1(1, url), "e1"));
        assert!(is_paused(None, "pod"));
        assert!(is_paused(e1(2, url), "e1"));
        pause("e1", false);
        assert!(!is_paused(None, "pod"));
    }

    #[test]
    fn an_engine_registered_by_host_name_counts_once_and_stays_paused_after_the_lookup() {
        let (id, url): (EndpointId, _) = ("e1".parse().unwrap(), "http://gpu-1:80");
        for listed in ["a", "e1"] {
            let mut fixture = Fixture::new();
            let found = [(listed, "10.0.0.1:80")];
            fixture.models(None, &found);
            for flag in fixture.engines.paused.lock().values() {
                flag.store(true, Ordering::Relaxed);
            }
            let models = fixture.models(e1(1, url), &found);
            assert_eq!(models.endpoints().len(), 2, "the name is not looked up yet");
            let engine = Arc::clone(&models.endpoints()[&id]);
            assert!(fixture.engines.take_answer((
                engine,
                Some("10.0.0.1:80".parse().unwrap()),
                Err("it starts".to_owned())
            )));
            for incarnation in [1, 2] {
                let models = fixture.models(e1(incarnation, url), &found);
                assert!(models.endpoints().keys().eq([&id]) && models.endpoints()[&id].is_paused());
            }
        }
    }

    #[test]
    fn models_that_an_engine_lists_count_if_any_source_names_none() {
        let mut fixture = Fixture::new();
        fixture.models(None, &[("a", "10.0.0.1:80")]);
        fixture.sources.send_modify(|sources| {
            let mut again = sources[0].clone();
            for found in &mut again.as_mut().unwrap().engines {
                found.models.clear();
            }
            sources.push(again);
        });
        let models = fixture.engines.models();
        assert!(models.names().eq(["m"]) && models.endpoints().len() == 1);
        let engine = Arc::clone(models.endpoints().values().next().unwrap());
        let cards = ModelCard::names(&["m".to_owned(), "adapter".to_owned()]);
        assert!(fixture.engines.take_answer((engine, None, Ok((cards, Program::Vllm)))));
        assert!(fixture.engines.models().names().eq(["adapter", "m"]));
    }

    #[test]
    fn a_tokenizer_is_missing_only_where_engines_publish_events() {
        let mut fixture = Fixture::new();
        assert_eq!(fixture.models(None, &[("a", "10.0.0.1:80")]).without_tokenizer().count(), 0);
        fixture.sources.send_modify(|sources| {
            let found = &mut sources[0].as_mut().unwrap().engines[0];
            found.events = Some(toml::from_str("address = 'tcp://10.0.0.1:5557'").unwrap());
        });
        assert!(fixture.engines.models().without_tokenizer().eq(["m"]));
    }

    #[test]
    fn a_model_of_an_alias_that_no_engine_lists_is_a_fault_once_all_engines_have_answered() {
        let mut fixture = Fixture::new();
        fixture.engines.config.aliases = toml::from_str("chat = { m = 90, typo = 10 }").unwrap();
        let faults = |fixture: &Fixture, name: &str| {
            fixture.engines.faults.iter().filter(|fault| fault.contains(&format!("to model {name}, since"))).count()
        };
        fixture.models(None, &[("a", "10.0.0.1:80")]);
        assert_eq!((faults(&fixture, "typo"), faults(&fixture, "m")), (1, 0));
        fixture.sources.send_modify(|sources| sources.push(None));
        fixture.engines.models();
        assert_eq!(faults(&fixture, "typo"), 0, "an engine of another source may have it");
    }
}
