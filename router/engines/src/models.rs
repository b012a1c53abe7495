//! Which endpoints serve which model, under which model keys. [`Models`] never changes: it is built again whenever
//! engines do.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use weft_tokens::ModelFiles;
use weft_types::{Contract, ContractId, EndpointId, ModelKey, NodeId, NodeSpec, Roster, Tier};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::endpoint::{Endpoint, Program};
use crate::engines::Engine;
use crate::model_counts::ModelCounts;
use crate::services::Services;

/// The tokenizer of a configured model, or why there is none, for the log.
pub type Tokenizer = Result<Arc<ModelFiles>, &'static str>;

/// Why a tokenizer is missing that is on this host, and expected within seconds.
pub const LOADING: &str = "its tokenizer is still being loaded";

/// Tokenizers of configured models, by name.
pub type Tokenizers = BTreeMap<String, Tokenizer>;

/// Aliases, each with the models that it stands for and their shares of the chats.
pub type Aliases = BTreeMap<String, BTreeMap<String, u32>>;

/// How long a model that no engine serves any more is expected back: most engines that crash are back sooner.
const TIME_TO_RETURN: Duration = Duration::from_secs(3600);

/// How long an engine with known models is expected to list its own, too: some never do.
const TIME_TO_SAY: Duration = Duration::from_secs(30);

/// All models that engines serve, by name.
#[derive(Debug, Default)]
pub struct Models {
    by_name: BTreeMap<String, Arc<Model>>,
    /// These models by their [other names](ModelCard::other_names), as far as each stands for only one.
    by_other_name: BTreeMap<String, Arc<Model>>,
    /// Aliases for some of these models.
    aliases: BTreeMap<String, Arc<Model>>,
    endpoints: BTreeMap<EndpointId, Arc<Endpoint>>,
    /// Endpoints without any known model: they have not listed theirs yet, and their sources name none.
    unlisted: Vec<Arc<Endpoint>>,
    /// For each endpoint that has known models and may still list more: until when that is expected.
    pending_until: Vec<Instant>,
    /// Models that no engine serves now, though one should, with the time until which each is expected back; `None`:
    /// for ever, as it is configured.
    missed: BTreeMap<String, (Arc<Model>, Option<Instant>)>,
    /// Whether tokenizers on this host are still being loaded.
    pub awaits_tokenizers: bool,
    /// Pods that were given weft, and serve without having attached to a node.
    pub unattached_pods: usize,
}

/// A model, under the name that requests use.
#[derive(Debug, Default)]
pub struct Model {
    /// Name in requests.
    pub name: String,
    /// What all engines say about it, merged, as far as they were asked.
    pub card: ModelCard,
    /// In the order of their ids.
    pub served: Vec<Served>,
    /// Files for tokenising its prompts; `None` if none are configured or on this host yet, or if its engines use
    /// others.
    pub files: Option<Arc<ModelFiles>>,
    /// Model keys that it is served under, without a salt.
    pub keys: Vec<ModelKey>,
    /// For an alias, which no engine serves itself: the models that it stands for, with their shares of the chats.
    pub shares: Vec<(Arc<Model>, u32)>,
    /// Its counters, from when something is first counted.
    pub counts: OnceLock<Arc<ModelCounts>>,
}

/// An endpoint that serves a model.
#[derive(Clone, Debug)]
pub struct Served {
    /// How its engine is reached, and whether it is healthy.
    pub endpoint: Arc<Endpoint>,
    /// The node whose tiers it loads from.
    pub node: Option<NodeId>,
    /// The node that has registered it, whether that runs or not.
    pub host: Option<NodeId>,
    /// Tokens that fit into the node's tiers; 0: there is no node.
    pub tier_tokens: u64,
    /// Contract under which its node stores and loads its blocks.
    pub contract: Option<ContractId>,
    /// Index in [`Model::keys`]; `None` for an engine that neither uses weft nor publishes events.
    pub key: Option<usize>,
    /// Its engine understands `cache_salt`.
    pub takes_salt: bool,
}

impl Served {
    /// An engine that loads nothing from a node.
    fn plain(engine: &Engine) -> Self {
        let endpoint = Arc::clone(&engine.endpoint);
        let takes_salt = engine.found.takes_salt;
        Self { endpoint, node: None, host: engine.host.clone(), tier_tokens: 0, contract: None, key: None, takes_salt }
    }

    /// Whether the node that registered it is gone. The engine may still serve, but nobody reports what it has cached.
    pub fn has_lost_node(&self) -> bool {
        self.contract.is_some() && self.node.is_none()
    }
}

/// What an engine says about a model that it serves, as in vLLM's `ModelCard`.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ModelCard {
    /// Name of the model in requests.
    pub id: String,
    /// Where the engine has the model from: a name on Hugging Face, or a path. Benchmarks load their tokenizer by it.
    pub root: Option<String>,
    /// For an adapter: its base model. The two have different blocks.
    pub parent: Option<String>,
    /// Maximum number of tokens in a prompt and its answer together.
    pub max_model_len: Option<u64>,
    /// Other names that clients of the engine know it by. The engine gets `id` in their place.
    pub other_names: Vec<String>,
    /// The engine answers a request for any name with this model.
    pub takes_any_name: bool,
}

impl ModelCard {
    /// Cards of models that are configured, of which only the names are known.
    pub fn names(names: &[String]) -> Vec<Self> {
        names.iter().map(|id| Self { id: id.clone(), ..Self::default() }).collect()
    }

    /// Adds what another engine says about the same model. Requests may go to either, so that the lower limit counts.
    fn merge(&mut self, other: &Self) {
        self.root = self.root.take().or_else(|| other.root.clone());
        self.parent = self.parent.take().or_else(|| other.parent.clone());
        self.max_model_len = self.max_model_len.into_iter().chain(other.max_model_len).min();
        self.takes_any_name |= other.takes_any_name;
        for name in &other.other_names {
            if !self.other_names.contains(name) {
                self.other_names.push(name.clone());
            }
        }
    }
}

impl Models {
    /// The models that these engines serve, according to their contracts and their own lists. Faults are added to
    /// `faults`.
    pub(crate) fn new(
        roster: &Roster,
        engines: &BTreeMap<EndpointId, Engine>,
        services: &Services,
        tokenizers: &Tokenizers,
        aliases: &Aliases,
        before: &Self,
        faults: &mut BTreeSet<String>,
    ) -> Self {
        let mut building = Building {
            services,
            tokenizers,
            models: BTreeMap::new(),
            mismatched: BTreeSet::new(),
            left_out: BTreeMap::new(),
        };
        // Engines of the roster first: it says more about their models.
        let (registered, found): (Vec<_>, Vec<_>) = engines.values().partition(|engine| engine.endpoint.is_registered);
        for engine in &registered {
            let Some(spec) = roster.endpoints.get(&engine.endpoint.id) else { continue };
            // An endpoint may outlive its node, and loads no blocks then.
            let node = spec.node.as_ref().and_then(|node| roster.nodes.get(node));
            for (contract, key) in spec.attached() {
                match contract.is_off() {
                    true => building.without_connector(contract, engine),
                    false => building.contract(contract, key, engine, node),
                }
            }
            building.engine(engine);
        }
        for engine in &found {
            building.engine(engine);
        }
        let by_name = building.finish(faults);
        let missed = before.missed_from(&by_name, tokenizers.keys().chain(aliases.keys()));
        let by_other_name = by_other_name(&by_name);
        let mut by_any_name = by_other_name.clone();
        by_any_name.extend(by_name.clone());
        let aliases = aliases.iter().filter_map(|(name, shares)| Model::alias(name, shares, &by_any_name));
        let (known, unlisted): (Vec<_>, Vec<_>) = engines.values().partition(|engine| engine.has_models());
        Self {
            aliases: aliases.map(|alias| (alias.name.clone(), Arc::new(alias))).collect(),
            by_name,
            by_other_name,
            pending_until: known
                .iter()
                .filter(|engine| engine.has_yet_to_list())
                .map(|engine| engine.since + TIME_TO_SAY)
                .collect(),
            endpoints: known.iter().map(|one| (one.endpoint.id.clone(), Arc::clone(&one.endpoint))).collect(),
            unlisted: unlisted.iter().map(|engine| Arc::clone(&engine.endpoint)).collect(),
            missed,
            awaits_tokenizers: tokenizers.values().any(|one| one.as_ref().is_err_and(|reason| *reason == LOADING)),
            unattached_pods: 0,
        }
    }

    /// The model or alias with this name.
    pub fn get(&self, name: &str) -> Option<&Arc<Model>> {
        self.aliases.get(name).or_else(|| self.get_served(name))
    }

    /// The model with this name, even if an alias has the same one.
    pub fn get_served(&self, name: &str) -> Option<&Arc<Model>> {
        self.by_name.get(name).or_else(|| self.by_other_name.get(name))
    }

    /// The model that engines answer with if they get a name that they do not list; `None`: they refuse it, or there are
    /// several models. SGLang takes what follows a colon for an adapter, whatever stands before it.
    pub fn for_unlisted(&self, name: &str) -> Option<&Arc<Model>> {
        let only = self.only().filter(|model| model.card.takes_any_name)?;
        let is_sglang = |served: &Served| matches!(served.endpoint.program(), Some(Program::Sglang(_)) | None);
        match name.split_once(':').filter(|_| only.served.iter().all(is_sglang)) {
            Some((_, adapter)) => self.by_name.get(&format!("{}:{}", only.name, adapter.trim())),
            None => Some(only),
        }
    }

    /// The only model, if there is just one. Names that the same engines serve count as one model, and adapters do not
    /// count.
    pub fn only(&self) -> Option<&Arc<Model>> {
        fn engines(model: &Model) -> impl Iterator<Item = &EndpointId> {
            model.served.iter().map(|served| &served.endpoint.id)
        }
        let mut models = self.by_name.values().filter(|model| model.card.parent.is_none());
        let first = models.next()?;
        models.all(|other| engines(other).eq(engines(first))).then_some(first)
    }

    /// Models that clients may request. An alias takes the place of a model with the same name.
    pub fn all(&self) -> impl Iterator<Item = &Arc<Model>> {
        self.by_name.values().filter(|model| !self.aliases.contains_key(&model.name)).chain(self.aliases.values())
    }

    /// Models as engines serve them, without aliases.
    pub fn served(&self) -> impl Iterator<Item = &Arc<Model>> {
        self.by_name.values()
    }

    /// Names that clients may request.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.all().map(|model| model.name.as_str())
    }

    /// How many engines have yet to list their models: one that is unknown may be theirs.
    pub fn pending(&self) -> usize {
        self.unlisted.len() + self.pending_until.iter().filter(|until| Instant::now() < **until).count()
    }

    /// Endpoints without any known model, which get no requests.
    pub fn unlisted(&self) -> &[Arc<Endpoint>] {
        &self.unlisted
    }

    /// A model that no engine serves now, though one should: the one with this name or, without a name, any, if no
    /// model is served at all.
    pub fn missed(&self, name: Option<&str>) -> Option<&Arc<Model>> {
        let mut missed = self.missed.values().filter(|(_, until)| is_awaited(*until));
        let found = missed.find(|(missed, _)| name.map_or(self.by_name.is_empty(), |name| missed.is_called(name)));
        found.map(|(model, _)| model)
    }

    /// The model that a request is for, if none of its engines is healthy but one may come: an engine that has yet to
    /// list its models or, with `may_start`, any engine.
    pub fn awaited(&self, name: Option<&str>, may_start: bool) -> Option<&Arc<Model>> {
        // Engines treat an empty name as none.
        let name = name.filter(|name| !name.is_empty());
        match name.map_or_else(|| self.only(), |name| self.get(name)) {
            Some(model) => (may_start && !model.is_served()).then_some(model),
            None => self.missed(name).filter(|_| may_start || !self.unlisted.is_empty()),
        }
    }

    /// Models whose prompts could be looked up in the index, if only the router had the engines' tokenizer.
    pub fn without_tokenizer(&self) -> impl Iterator<Item = &str> {
        self.by_name.values().filter(|model| model.lacks_tokenizer()).map(|model| model.name.as_str())
    }

    /// All endpoints with a known model, by name.
    pub fn endpoints(&self) -> &BTreeMap<EndpointId, Arc<Endpoint>> {
        &self.endpoints
    }

    /// Models that an engine should serve but that `served`, the state after this one, lacks. Nodes remove an engine
    /// that crashed from the roster at once.
    fn missed_from<'n>(
        &self,
        served: &BTreeMap<String, Arc<Model>>,
        configured: impl Iterator<Item = &'n String>,
    ) -> BTreeMap<String, (Arc<Model>, Option<Instant>)> {
        let mut missed = self.missed.clone();
        let until = Instant::now() + TIME_TO_RETURN;
        let model = |name: &String, card| Arc::new(Model { name: name.clone(), card, ..Model::default() });
        for (name, known) in &self.by_name {
            missed.insert(name.clone(), (model(name, known.card.clone()), Some(until)));
        }
        missed.extend(configured.map(|name| (name.clone(), (model(name, ModelCard::default()), None))));
        // A tokenizer may be configured for the name that blocks are hashed under, which engines need not know.
        let hashed = |name: &str| served.values().flat_map(|model| &model.keys).any(|key| key.model == name);
        missed.retain(|name, (_, until)| is_awaited(*until) && !served.contains_key(name) && !hashed(name));
        missed
    }
}

impl Model {
    /// An alias for those of its models that are `there`; `None`: none is.
    fn alias(name: &str, shares: &BTreeMap<String, u32>, there: &BTreeMap<String, Arc<Self>>) -> Option<Self> {
        let shares = shares.iter().filter_map(|(model, share)| Some((Arc::clone(there.get(model)?), *share)));
        let shares: Vec<_> = shares.collect();
        let max_model_len = shares.iter().filter_map(|(model, _)| model.card.max_model_len).min();
        let most_used = shares.iter().max_by_key(|(_, share)| *share);
        let root = most_used.and_then(|(model, _)| model.card.root.clone());
        let card = ModelCard { id: name.to_owned(), root, max_model_len, ..ModelCard::default() };
        (!shares.is_empty()).then(|| Self { name: name.to_owned(), card, shares, ..Self::default() })
    }

    /// The model that a chat gets when it requests this one. For an alias, it is one of its models, and always the same
    /// one while the model's share does not change and it is served.
    pub fn of_chat(self: &Arc<Self>, chat: impl FnOnce() -> u64) -> &Arc<Self> {
        if self.shares.is_empty() {
            return self;
        }
        let chat = chat();
        // Weighted rendezvous hashing: if a model comes or goes, only its own chats move.
        let lot = |(model, share): &(Arc<Self>, u32)| {
            let drawn = xxh3_64_with_seed(model.name.as_bytes(), chat) as f64 / u64::MAX as f64;
            if model.is_served() { drawn.powf(f64::from(*share).recip()) } else { -1.0 }
        };
        let highest = self.shares.iter().max_by(|one, other| lot(one).total_cmp(&lot(other)));
        highest.map_or(self, |(model, _)| model)
    }

    fn is_called(&self, name: &str) -> bool {
        self.name == name || self.card.other_names.iter().any(|other| other == name)
    }

    /// For an adapter: a number that is the same at all routers.
    pub fn adapter(&self) -> Option<u64> {
        self.card.parent.is_some().then(|| xxh3_64_with_seed(self.name.as_bytes(), 0))
    }

    /// Whether only a tokenizer is missing to look up its prompts. Without a model key, nobody reports its blocks, and an
    /// engine with a connector tells them itself.
    fn lacks_tokenizer(&self) -> bool {
        self.files.is_none() && self.served.iter().any(|served| served.key.is_some() && served.contract.is_none())
    }

    /// Whether one of its engines is healthy; for an alias, one of any of its models.
    fn is_served(&self) -> bool {
        self.served.iter().any(|served| served.endpoint.serves())
            || self.shares.iter().any(|(model, _)| model.is_served())
    }

    /// The endpoints that serve it, in any state.
    pub fn engines(&self) -> impl Iterator<Item = &Endpoint> {
        self.served.iter().map(|served| &*served.endpoint)
    }

    /// This endpoint, if it serves the model.
    pub fn served_by(&self, endpoint: &EndpointId) -> Option<&Served> {
        let found = self.served.binary_search_by(|served| served.endpoint.id.cmp(endpoint));
        found.ok().map(|at| &self.served[at])
    }

    /// The same model with only these of its engines.
    pub fn with_engines(&self, served: Vec<Served>) -> Arc<Self> {
        let Self { name, card, files, keys, .. } = self;
        let name = name.clone();
        let card = card.clone();
        let files = files.clone();
        let keys = keys.clone();
        Arc::new(Self { name, card, served, files, keys, ..Self::default() })
    }

    /// Adds an endpoint that serves it under this key, unless it was added before: what is added first is more
    /// detailed.
    fn serve(&mut self, served: Served, key: Option<ModelKey>) {
        if self.served.last().is_some_and(|last| last.endpoint.id == served.endpoint.id) {
            return;
        }
        let key = key.map(|key| {
            self.keys.iter().position(|known| *known == key).unwrap_or_else(|| {
                self.keys.push(key);
                self.keys.len() - 1
            })
        });
        self.served.push(Served { key, ..served });
    }
}

/// Models that are being built, from one engine after the other.
struct Building<'t> {
    services: &'t Services,
    tokenizers: &'t Tokenizers,
    models: BTreeMap<String, Model>,
    /// Names of models whose engines have another tokenizer or chat template than the router.
    mismatched: BTreeSet<String>,
    /// Engines that are not in the Service of one of their models, with that model.
    left_out: BTreeMap<EndpointId, String>,
}

impl Building<'_> {
    /// Adds the models that an engine serves by a contract. `key`: the model key that its blocks are stored under.
    fn contract(&mut self, contract: &Contract, key: &ModelKey, engine: &Engine, node: Option<&NodeSpec>) {
        let key = key.with_salt("");
        let id = contract.id();
        let tier_tokens = node.map_or(0, |node| tier_tokens(node, contract));
        for name in names(contract) {
            if !self.admits(engine, name) {
                continue;
            }
            let files = files(self.tokenizers, name, Some(&key)).and_then(|files| files.as_ref().ok());
            if files.is_some_and(|files| !agree(contract, files)) {
                self.mismatched.insert(name.clone());
            }
            let node = node.map(|node| node.id.clone());
            let served = Served { node, tier_tokens, contract: Some(id), ..Served::plain(engine) };
            self.model(name).serve(served, Some(key.clone()));
        }
    }

    /// Adds the models of an engine whose connector is off. Its contract only names them: it loads nothing from its node.
    fn without_connector(&mut self, contract: &Contract, engine: &Engine) {
        for name in names(contract) {
            if self.admits(engine, name) {
                self.model(name).serve(Served::plain(engine), None);
            }
        }
    }

    /// Adds the models that an engine serves in addition to its contracts.
    fn engine(&mut self, engine: &Engine) {
        let key = engine.key();
        let base = self.with_connector(engine);
        for card in engine.cards() {
            if !self.admits(engine, &card.id) {
                continue;
            }
            // An adapter has other blocks than its base model, and only a connector can tell them.
            let (served, key) = match card.parent {
                Some(_) => base.clone().unwrap_or_else(|| (Served::plain(engine), None)),
                None => (Served::plain(engine), key.clone()),
            };
            let model = self.model(&card.id);
            model.card.merge(&card);
            model.serve(served, key);
        }
    }

    /// How the engine that was added last serves its base model, if it has a connector.
    fn with_connector(&self, engine: &Engine) -> Option<(Served, Option<ModelKey>)> {
        self.models.values().find_map(|model| {
            let served =
                model.served.last().filter(|it| it.endpoint.id == engine.endpoint.id && it.contract.is_some())?;
            Some((served.clone(), Some(model.keys[served.key?].clone())))
        })
    }

    fn admits(&mut self, engine: &Engine, model: &str) -> bool {
        let is_admitted = self.services.admit(&engine.endpoint.id, model);
        if !is_admitted {
            self.left_out.entry(engine.endpoint.id.clone()).or_insert_with(|| model.to_owned());
        }
        is_admitted
    }

    fn model(&mut self, name: &str) -> &mut Model {
        self.models.entry(name.to_owned()).or_insert_with(|| Model { name: name.to_owned(), ..Model::default() })
    }

    fn finish(self, faults: &mut BTreeSet<String>) -> BTreeMap<String, Arc<Model>> {
        for (id, model) in &self.left_out {
            faults.insert(format!(
                "endpoint {id} gets no requests for model {model}, since it is in none of that model's Services. If it \
                 should, add its Service to `kubernetes`, or itself to `endpoints`"
            ));
        }
        let finished = |(name, mut model): (String, Model)| {
            let is_mismatched = self.mismatched.contains(&name);
            model.served.sort_by_cached_key(|served| served.endpoint.id.clone());
            let files = files(self.tokenizers, &name, model.keys.first().filter(|_| model.card.parent.is_none()));
            model.files = files.and_then(|files| files.clone().ok()).filter(|_| !is_mismatched);
            let is_unusable = files.is_some() && model.files.is_none() && !model.keys.is_empty();
            if (model.lacks_tokenizer() || is_unusable) && !matches!(files, Some(&Err(LOADING))) {
                let remedy = match files {
                    Some(Ok(_)) => "its tokenizer or template differs from the engines': set the right one in `models`",
                    Some(&Err(reason)) => reason,
                    None => "add it to `models`, so that the router has its tokenizer",
                };
                let routed = match model.lacks_tokenizer() {
                    true => "are routed by load and earlier requests, not by cached blocks",
                    false => "are not tokenised in the router",
                };
                faults.insert(format!("requests for model {name} {routed}: {remedy}"));
            }
            (name, Arc::new(model))
        };
        self.models.into_iter().map(finished).collect()
    }
}

/// Models by their other names, except for names that several have.
fn by_other_name(models: &BTreeMap<String, Arc<Model>>) -> BTreeMap<String, Arc<Model>> {
    let mut found = BTreeMap::new();
    for model in models.values() {
        for name in model.card.other_names.iter().filter(|name| !models.contains_key(*name)) {
            found.entry(name.clone()).and_modify(|only| *only = None).or_insert_with(|| Some(Arc::clone(model)));
        }
    }
    found.into_iter().filter_map(|(name, model)| Some((name, model?))).collect()
}

/// Whether something is still expected; `None`: for ever.
fn is_awaited(until: Option<Instant>) -> bool {
    until.is_none_or(|until| Instant::now() < until)
}

/// Tokens of a contract that fit into the tiers of a node, if there is no other contract.
fn tier_tokens(node: &NodeSpec, contract: &Contract) -> u64 {
    let room: u64 =
        [Tier::Host, Tier::Disk].iter().filter_map(|tier| node.capacity.get(tier)).map(|size| size.bytes()).sum();
    room / contract.block_bytes().max(1) * u64::from(contract.model_key.block_tokens.get())
}

/// Names of a contract's model in requests. Engines need not know the name that its blocks are hashed under.
pub(crate) fn names(contract: &Contract) -> &[String] {
    if contract.aliases.is_empty() { std::slice::from_ref(&contract.model_key.model) } else { &contract.aliases }
}

/// Tokenizer files configured for this name, or for the one that the model's blocks are hashed under.
fn files<'t>(tokenizers: &'t Tokenizers, name: &str, key: Option<&ModelKey>) -> Option<&'t Tokenizer> {
    tokenizers.get(name).or_else(|| tokenizers.get(&key?.model))
}

/// Whether the router has the same tokenizer and chat template as the engine. An empty digest matches any.
fn agree(contract: &Contract, files: &ModelFiles) -> bool {
    let same = |theirs: &str, ours: &str| theirs.is_empty() || ours.is_empty() || theirs == ours;
    same(&contract.tokenizer, files.tokenizer_digest()) && same(&contract.chat_template, files.template_digest())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chat_stays_with_its_model_unless_that_is_away() {
        let model = |name: &str| {
            let endpoint = Arc::new(Endpoint::new(name.parse().unwrap(), "http://e", None).unwrap());
            let node = None;
            let contract = None;
            let key = None;
            let served = vec![Served { endpoint, node, host: None, tier_tokens: 0, contract, key, takes_salt: true }];
            (name.to_owned(), Arc::new(Model { name: name.to_owned(), served, ..Model::default() }))
        };
        let there = BTreeMap::from(["a", "b", "spare"].map(model));
        let shares = [("a", 90), ("b", 10), ("spare", 0), ("unheard-of", 900)];
        let shares = BTreeMap::from(shares.map(|(model, share)| (model.to_owned(), share)));
        let alias = Arc::new(Model::alias("chat", &shares, &there).unwrap());
        let of_chats = || (0..1000).map(|chat| alias.of_chat(|| chat).name.as_str()).collect::<Vec<_>>();
        let before = of_chats();
        let few = before.iter().filter(|model| **model == "b").count();
        assert!((50..150).contains(&few) && !before.contains(&"spare"), "{few} in 1000 are a tenth");
        there["b"].served[0].endpoint.failed(Instant::now());
        assert!(of_chats().iter().all(|model| *model == "a"));
        there["a"].served[0].endpoint.failed(Instant::now());
        assert!(of_chats().iter().all(|model| *model == "spare"));
        assert!(Model::alias("chat", &shares, &BTreeMap::new()).is_none());
    }
}
