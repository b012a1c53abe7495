//! Hashes a prompt from a file into blocks as a router does: with the same parsing of the request, the same template
//! and tokenizer, the model key that the engines agreed on, and the tenant's salt. Where that is not possible, or
//! known to be wrong, it takes the blocks that an engine has made of the prompt.

mod by_engine;

use std::collections::HashSet;
use std::io::Read;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use anyhow::Context;
use clap::ArgGroup;
use serde_json::json;
use weft_prompts::scan::Scan;
use weft_router::{Hub, Repository};
use weft_service::panics::contained;
use weft_service::run::chain;
use weft_tokens::ModelFiles;
use weft_types::{
    BlockHash, BlockHasher, BlockSize, Contract, GroupId, IndexKey, ModelKey, Operated, OperatorAction, Owner, Roster,
    Salt, Salts, SharingGroup, TenantId,
};

use self::by_engine::EngineBlocks;
use crate::catalog::Catalog;
use crate::cluster::{Cluster, ClusterArgs};
use crate::fault::{Fault, unknown};
use crate::table::counted;
use crate::tenant::{find, find_group, tenants};
use crate::up;

/// Longest file. Routers accept no longer body (`limits.body`).
const FILE_BYTES_MAX: u64 = 32 << 20;

/// Arguments that select a prompt and its model.
#[derive(Debug, clap::Args)]
#[command(group = ArgGroup::new("input").required(true).args(["prompt", "chat", "tokens"]))]
pub(crate) struct PromptArgs {
    #[command(flatten)]
    pub(crate) input: InputArgs,
    /// Name of the model in requests, or one of its contracts, as `weft lookup` shows them. Required if the cluster
    /// serves several models.
    #[arg(long, short)]
    pub(crate) model: Option<String>,
    /// Folder with the engine's tokenizer.json and tokenizer_config.json, or its model's name on Hugging Face, such as
    /// Qwen/Qwen3-8B. Only needed for a prompt that no engine has got through a router, or that routers tokenise.
    #[arg(long, value_name = "FOLDER|MODEL")]
    pub(crate) tokenizer: Option<PathBuf>,
}

/// The file with the prompt, if one is given. `-` is standard input.
#[derive(Clone, Debug, clap::Args)]
#[group(multiple = false)]
pub(crate) struct InputArgs {
    /// File with the prompt of a completion. Its text is used unchanged, including a newline at its end.
    #[arg(long, value_name = "FILE")]
    prompt: Option<PathBuf>,
    /// File with a chat in JSON: an array of messages, or a whole body of a request.
    #[arg(long, value_name = "FILE")]
    chat: Option<PathBuf>,
    /// File with token ids: a JSON array, or numbers separated by spaces or commas.
    #[arg(long, value_name = "FILE")]
    tokens: Option<PathBuf>,
}

/// Selects the salt that a prompt is hashed with.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Salted<'a> {
    /// The empty salt of callers without an API key.
    Nobody,
    /// The salt of a tenant.
    Tenant(&'a TenantId),
    /// The salt of a sharing group.
    Group(&'a GroupId),
}

impl<'a> From<Option<&'a TenantId>> for Salted<'a> {
    fn from(tenant: Option<&'a TenantId>) -> Self {
        tenant.map_or(Self::Nobody, Self::Tenant)
    }
}

/// Which blocks are meant, where they are an engine's.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Extent {
    /// Those up to the prompt's likely end.
    Likely,
    /// Enough to cover it.
    Covering,
    /// Also those of all its turns and their responses, as further prefixes.
    AllTurns,
}

/// A prompt, hashed under every model key of its model.
#[derive(Debug)]
pub(crate) struct Hashed {
    /// Resolved name of the model.
    pub(crate) model: String,
    /// Number of tokens of the prompt.
    pub(crate) tokens: usize,
    /// One prefix for each model key.
    pub(crate) prefixes: Vec<Prefix>,
}

/// A prompt under one model key.
#[derive(Clone, Debug)]
pub(crate) struct Prefix {
    /// The contract that its engines agreed on.
    pub(crate) contract: Contract,
    /// The model key that their blocks are stored under: the contract's, with the revision of their identity.
    pub(crate) key: ModelKey,
    /// Full blocks of the prompt, from token 0.
    pub(crate) blocks: Vec<BlockHash>,
    /// Its inner ends, each with the number of full blocks before it, if hits may have such ends and its tokens are known.
    pub(crate) inner_ends: Vec<(usize, BlockHash)>,
    /// Slots of the tails, and of the inner ends, that a command has selected.
    pub(crate) tails: Vec<BlockHash>,
    /// Owner of the blocks.
    pub(crate) owner: Owner,
}

impl Hashed {
    /// The prompt under its only model key. Fails if there are several, or if the prompt fills no block.
    pub(crate) fn only(&self) -> Result<&Prefix, Fault> {
        let selected = match &self.prefixes[..] {
            [prefix] => Some(prefix),
            several => several.iter().find(|prefix| prefix.id() == self.model),
        };
        let Some(prefix) = selected else {
            let contracts: Vec<_> = self.prefixes.iter().map(Prefix::id).collect();
            return Err(Fault::Usage(format!(
                "{} is served under several contracts, which share no blocks: pass one of them with --model: {}",
                self.model,
                contracts.join(", "),
            )));
        };
        self.filled()?;
        Ok(prefix)
    }

    /// The prompt under each model key for which it fills a block, including those of further hosts of the engines.
    pub(crate) fn filled(&self) -> Result<Vec<Prefix>, Fault> {
        let filled = self.prefixes.iter().filter(|prefix| !prefix.is_empty());
        let filled: Vec<Prefix> = filled.flat_map(Prefix::at_all_hosts).collect();
        match filled.is_empty() {
            true => Err(Fault::Usage(format!(
                "the prompt has {}: too short for a full block of {}",
                counted(self.tokens, "token"),
                self.model
            ))),
            false => Ok(filled),
        }
    }
}

impl Prefix {
    /// The id with which `--model` selects this model key among those of its contract.
    fn id(&self) -> String {
        Contract { model_key: self.key.clone(), ..Contract::default() }.id().to_string()
    }

    /// Whether the prompt is too short for any hit.
    pub(crate) fn is_empty(&self) -> bool {
        self.blocks.is_empty() && self.inner_ends.is_empty()
    }

    /// Tokens in a block.
    pub(crate) fn block_size(&self) -> BlockSize {
        self.contract.model_key.block_tokens
    }

    /// This prefix, and the same one for each further host of its engine.
    pub(crate) fn at_all_hosts(&self) -> impl Iterator<Item = Self> {
        let further = self.contract.further_hosts().map(move |contract| {
            // Like the connector on such a host (`connectors/weft_kv/vllm/worker`), derive the names from the first
            // host's hashes.
            let hasher = BlockHasher::new(&contract.model_key);
            let [blocks, tails] = [&self.blocks, &self.tails]
                .map(|hashes| hashes.iter().map(|hash| hasher.named(hash.as_bytes())).collect());
            Self { key: contract.model_key.clone(), contract, blocks, inner_ends: Vec::new(), tails, owner: self.owner }
        });
        std::iter::once(self.clone()).chain(further)
    }

    /// Also selects the tails that hits of these lengths need.
    pub(crate) fn select_tails(&mut self, ends: RangeInclusive<usize>) {
        let selected: HashSet<_> = self.tails.iter().copied().collect();
        let slots = self.key.hit_rule().slots(&self.blocks, ends);
        self.tails.extend(slots.into_iter().filter(|slot| !selected.contains(slot)));
    }

    /// Also selects so many of its last inner ends, with their tails.
    pub(crate) fn select_inner_ends(&mut self, count: usize) {
        let rule = self.key.hit_rule();
        let last = &self.inner_ends[self.inner_ends.len().saturating_sub(count)..];
        self.tails.extend(last.iter().flat_map(|(_, end)| rule.inner_slots(end)));
    }

    /// Also selects this one, unless it is selected.
    pub(crate) fn select_inner_end(&mut self, end: &BlockHash) {
        if !self.tails.contains(end) {
            self.tails.extend(self.key.hit_rule().inner_slots(end));
        }
    }

    /// The blocks, then the selected tails.
    pub(crate) fn with_tails(&self) -> Vec<BlockHash> {
        [&self.blocks[..], &self.tails].concat()
    }

    /// The keys under which the directory lists the blocks.
    pub(crate) fn keys(&self) -> Vec<IndexKey> {
        self.blocks.iter().map(BlockHash::index_key).collect()
    }
}

/// A prompt as read from its file.
enum Input {
    Completion(Vec<u8>),
    Chat(Vec<u8>),
    Tokens(Vec<u32>),
}

impl Input {
    /// The request as a router reads it; `None`: these are token ids, or it is no JSON.
    fn scan(&self) -> Option<Scan<'_>> {
        match self {
            Self::Completion(body) | Self::Chat(body) => Scan::parse(body).ok(),
            Self::Tokens(_) => None,
        }
    }
}

impl PromptArgs {
    /// Reads the prompt and hashes it.
    pub(crate) async fn hash(
        &self,
        cluster: &Cluster,
        args: &ClusterArgs,
        roster: &Roster,
        salted: Salted<'_>,
        extent: Extent,
    ) -> anyhow::Result<Hashed> {
        let mut catalog = Catalog::of(roster);
        // Its engines may have stopped.
        if let Err(Fault::Refused(_)) = served(&catalog, self.model.as_deref()) {
            catalog = Catalog::with_stopped(cluster, roster).await;
        }
        self.hash_under(cluster, args, &catalog, salted, extent).await
    }

    /// Reads the prompt, and hashes it under the keys that the catalog has for its model.
    pub(crate) async fn hash_under(
        &self,
        cluster: &Cluster,
        args: &ClusterArgs,
        catalog: &Catalog,
        salted: Salted<'_>,
        extent: Extent,
    ) -> anyhow::Result<Hashed> {
        // Check the prompt and the model before reading the salt, which the audit log records.
        let input = self.input.read();
        let is_text = input.as_ref().is_ok_and(|input| input.scan().is_some()) && !matches!(salted, Salted::Group(_));
        let (model, contracts, unserved) = match (served(catalog, self.model.as_deref()), &self.model) {
            (Ok((model, contracts)), _) => (model.clone(), by_prompt(&model, contracts)?, None),
            // It may be an adapter, whose name only conversations have.
            (Err(fault), Some(name)) if is_text => (name.clone(), catalog.contracts.iter().collect(), Some(fault)),
            (Err(fault), _) => return Err(fault.into()),
        };
        let is_adapter = unserved.is_some();
        let input = input?;
        let tokens =
            if is_adapter { Err(String::new()) } else { self.tokens(&input, args, &model, &contracts).await? };
        // A sharing group publishes tokens, before any engine has made blocks of them under its salt.
        let scan = input.scan().filter(|_| !matches!(salted, Salted::Group(_)));
        if let (Err(missing), None) = (&tokens, &scan) {
            return Err(Fault::Usage(missing.clone()).into());
        }
        let (salt, groups) = salts_of(cluster, salted).await?;
        let keys = catalog.keys(&contracts);
        let own = tokens.as_deref().unwrap_or_default();
        let with_public = keys.iter().find_map(|(_, key)| Salts::with_public(&salt, &groups, key, own));
        let roster = cluster.roster().await?;
        // Routers compare a public prefix with their own tokens.
        let detours: HashSet<_> = match salted {
            Salted::Group(_) => HashSet::new(),
            _ => crate::identities::faults(cluster, &roster).await.detours.into_iter().collect(),
        };
        let mut count = tokens.as_ref().ok().map(Vec::len);
        let mut prefixes = Vec::new();
        for (contract, key) in keys {
            let hasher = BlockHasher::new(&key.with_salt(with_public.as_ref().unwrap_or(&salt)));
            let mut blocks = hasher.prefix_around(own, |block| detours.contains(&block.name()));
            let ends = key.hit_rule().unit().map(|unit| hasher.all_inner_ends(own, &blocks, unit)).unwrap_or_default();
            let mut inner_ends: Vec<_> =
                ends.into_iter().map(|(tokens, end)| (tokens / key.block_tokens.tokens(), end)).collect();
            let names = names_of(contract).filter(|_| !is_adapter).chain(is_adapter.then_some(&model));
            let found = match &scan {
                Some(scan) => EngineBlocks::find(cluster, &roster, scan, (names, key), &salt).await,
                None => None,
            };
            let turns = match &found {
                Some(found) if extent == Extent::AllTurns => found.of_all_turns(cluster, &roster).await,
                _ => Vec::new(),
            };
            if let Some(found) = found.filter(|found| tokens.is_err() || found.corrects(&blocks)) {
                blocks = match extent {
                    Extent::Likely => found.blocks(),
                    Extent::Covering => found.blocks_covering(key.block_tokens),
                    Extent::AllTurns => found.blocks_beyond(),
                };
                let known = found.blocks().len() * key.block_tokens.tokens();
                count = Some(found.tokens().max(known));
                if !found.is_whole() {
                    eprintln!(
                        "warning: engines have got only the first {} of this prompt: the rest is left out",
                        counted(known, "token")
                    );
                }
            } else if is_adapter {
                continue;
            }
            let owner = Owner::of_salt(&salt);
            for blocks in std::iter::once(blocks).chain(turns) {
                prefixes.push(Prefix {
                    blocks,
                    inner_ends: std::mem::take(&mut inner_ends),
                    contract: contract.clone(),
                    key: key.clone(),
                    tails: Vec::new(),
                    owner,
                });
            }
        }
        if let Some(fault) = unserved.filter(|_| count.is_none()) {
            return Err(fault.into());
        }
        let unknown = || {
            let missing = tokens.err().unwrap_or_default();
            Fault::Usage(format!(
                "{missing}. Or send the prompt through a router first: no node remembers it for this tenant"
            ))
        };
        Ok(Hashed { model, tokens: count.ok_or_else(unknown)?, prefixes })
    }

    /// The prompt's tokens. The inner error says why they cannot be made here, though an engine may have made them.
    async fn tokens(
        &self,
        input: &Input,
        args: &ClusterArgs,
        model: &str,
        contracts: &[&Contract],
    ) -> Result<Result<Vec<u32>, String>, Fault> {
        let files = self.files(args, model, contracts).await?;
        let text = |error: weft_tokens::TokensError| error.to_string();
        let tokens = contained(|| match (input, files) {
            (Input::Completion(body), Some(files)) => files.completion_prompt(body).map_err(text),
            (Input::Chat(body), Some(files)) => files.chat_prompt(body).map_err(text),
            // The tokenizer checks the ids, and refuses those outside its vocabulary.
            (Input::Tokens(tokens), Some(files)) => {
                files.completion_prompt(json!({ "prompt": tokens }).to_string().as_bytes()).map_err(text)
            }
            (Input::Tokens(tokens), None) => Ok(tokens.clone()),
            (_, None) => Err(format!(
                "text needs the tokenizer of {model}: pass the model's name on Hugging Face, or the folder with the \
                 engine's tokenizer.json, with --tokenizer; or pass token ids with --tokens"
            )),
        });
        Ok(tokens.unwrap_or_else(|panicked| Err(format!("the model's tokenizer or chat template {panicked}"))))
    }

    /// Loads the tokenizer and template given by `--tokenizer`, or else those of `weft up` if they belong to the model:
    /// engines of other models may have joined it.
    async fn files(
        &self,
        args: &ClusterArgs,
        model: &str,
        contracts: &[&Contract],
    ) -> Result<Option<ModelFiles>, Fault> {
        let folder = match &self.tokenizer {
            Some(named) => Some(folder(named).await?),
            None => args.up_state().map(up::model_folder).filter(|folder| folder.exists()),
        };
        let Some(folder) = folder else { return Ok(None) };
        let files = ModelFiles::load(&folder).map_err(|error| within(&folder, &error.to_string()))?;
        let digest = files.tokenizer_digest();
        if self.tokenizer.is_none() && contracts.iter().any(|contract| contract.tokenizer != digest) {
            return Ok(None);
        }
        check(&files, &folder, model, contracts)?;
        Ok(Some(files))
    }
}

/// Those contracts of a model whose blocks can be found by a prompt. Fails if there are none.
fn by_prompt<'a>(model: &str, contracts: Vec<&'a Contract>) -> Result<Vec<&'a Contract>, Fault> {
    let (tiers, others): (Vec<_>, Vec<_>) =
        contracts.into_iter().partition(|one| one.model_key.is_of_offloading_tier());
    for tier in tiers {
        let why = format!(
            "chunks that vLLM's offloading has stored for {model} cannot be selected by a prompt, since vLLM names them \
             itself: use WeftConnector instead of WeftTier, or drop all of them with `weft clear --model {}`",
            tier.id()
        );
        if others.is_empty() {
            return Err(Fault::Refused(why));
        }
        eprintln!("warning: {why}");
    }
    Ok(others)
}

/// Returns the given folder, or downloads the files of a model on Hugging Face.
async fn folder(named: &Path) -> Result<PathBuf, Fault> {
    match named.to_str().filter(|_| !named.exists()).and_then(Repository::parse) {
        Some(model) => Hub::of_environment().get(&model).await.map_err(|error| within(named, &chain(&error))),
        None => Ok(named.to_owned()),
    }
}

/// Returns the given model, or the only one that is served, and its contracts.
pub(crate) fn served<'a>(catalog: &'a Catalog, model: Option<&str>) -> Result<(String, Vec<&'a Contract>), Fault> {
    if let Some(model) = model {
        return Ok((model.to_owned(), contracts_of(catalog, model)?));
    }
    let mut models: Vec<&String> = catalog.contracts.iter().map(|contract| &contract.model_key.model).collect();
    models.sort();
    models.dedup();
    match models[..] {
        [only] => Ok((only.clone(), catalog.contracts.iter().collect())),
        [] => Err(Fault::Refused("no model is known: no engine has used weft in this cluster yet".to_owned())),
        _ => Err(Fault::Usage(format!(
            "there are several models: pass one of them with --model: {}",
            all_names(catalog).join(", ")
        ))),
    }
}

/// The contracts under which a model is served, or the one contract whose id is given.
pub(crate) fn contracts_of<'a>(catalog: &'a Catalog, model: &str) -> Result<Vec<&'a Contract>, Fault> {
    let is_of_it =
        |contract: &&Contract| names_of(contract).any(|name| name == model) || contract.id().to_string() == model;
    let of_it: Vec<&Contract> = catalog.contracts.iter().filter(is_of_it).collect();
    match of_it.is_empty() {
        true => Err(unknown("model", model, all_names(catalog), "weft status")),
        false => Ok(of_it),
    }
}

/// Names and aliases of all models.
fn all_names(catalog: &Catalog) -> Vec<String> {
    let mut names: Vec<String> = catalog.contracts.iter().flat_map(names_of).cloned().collect();
    names.sort();
    names.dedup();
    names
}

/// The model's name and its aliases.
fn names_of(contract: &Contract) -> impl Iterator<Item = &String> {
    std::iter::once(&contract.model_key.model).chain(&contract.aliases)
}

/// Refuses a tokenizer that differs from the engines', as a router does: its hashes would match no stored block.
fn check(files: &ModelFiles, folder: &Path, model: &str, contracts: &[&Contract]) -> Result<(), Fault> {
    let shown = folder.display();
    for contract in contracts {
        for (what, theirs, ours) in [
            ("tokenizer.json", &contract.tokenizer, files.tokenizer_digest()),
            ("chat template", &contract.chat_template, files.template_digest()),
        ] {
            if !theirs.is_empty() && !ours.is_empty() && theirs != ours {
                return Err(Fault::Refused(format!(
                    "the {what} in {shown} differs from that of the engines of {model} (BLAKE3 {ours}, expected \
                     {theirs}): pass the engine's folder with --tokenizer"
                )));
            }
        }
    }
    Ok(())
}

/// Reads the salt to hash with, and the sharing groups whose public prefixes apply.
async fn salts_of(cluster: &Cluster, salted: Salted<'_>) -> anyhow::Result<(String, Vec<SharingGroup>)> {
    // Read the tenants first, to suggest similar names for an unknown one, and to request only salts that exist: the
    // audit log records each request.
    let known = tenants(cluster).await?;
    let tenant = match salted {
        Salted::Nobody => known.tenants.iter().find(|tenant| !tenant.salted),
        Salted::Tenant(tenant) => Some(find(&known, tenant)?),
        Salted::Group(group) => {
            find_group(&known, group)?;
            let salt = read_salt(cluster, OperatorAction::ReadGroupSalt { group: group.clone() }).await?;
            return Ok((salt.map(|salt| salt.reveal()).unwrap_or_default(), Vec::new()));
        }
    };
    let Some(tenant) = tenant else { return Ok((String::new(), Vec::new())) };
    let salt = match tenant.salted {
        true => read_salt(cluster, OperatorAction::ReadSalt { tenant: tenant.tenant.clone() }).await?,
        false => None,
    };
    let mut groups = Vec::new();
    for id in &tenant.settings.groups {
        if let Some(group) = known.groups.get(id).filter(|group| !group.prefixes.is_empty()) {
            let salt = read_salt(cluster, OperatorAction::ReadGroupSalt { group: id.clone() }).await?;
            groups.push(SharingGroup { salt, ..group.clone() });
        }
    }
    Ok((salt.map(|salt| salt.reveal()).unwrap_or_default(), groups))
}

async fn read_salt(cluster: &Cluster, action: OperatorAction) -> anyhow::Result<Option<Salt>> {
    match cluster.operate(action).await? {
        Operated::Salt(salt) => Ok(salt),
        other => anyhow::bail!("unexpected answer to a request for a salt: {other:?}. Is metadata of another release?"),
    }
}

impl InputArgs {
    /// Whether a prompt was given.
    pub(crate) fn is_given(&self) -> bool {
        self.prompt.is_some() || self.chat.is_some() || self.tokens.is_some()
    }

    fn read(&self) -> Result<Input, Fault> {
        match (&self.prompt, &self.chat, &self.tokens) {
            (Some(file), ..) => {
                let text = text(file)?;
                Ok(Input::Completion(json!({ "prompt": text }).to_string().into_bytes()))
            }
            (_, Some(file), _) => chat(&text(file)?).map(Input::Chat).map_err(|fault| within(file, &fault)),
            (.., Some(file)) => tokens(&text(file)?).map(Input::Tokens).map_err(|fault| within(file, &fault)),
            (None, None, None) => Err(Fault::Usage("no prompt: pass --prompt, --chat or --tokens".to_owned())),
        }
    }
}

fn within(file: &Path, fault: &str) -> Fault {
    Fault::Usage(format!("{}: {fault}", file.display()))
}

fn text(file: &Path) -> Result<String, Fault> {
    let read = |reader: &mut dyn Read| {
        let mut bytes = Vec::new();
        reader.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes).map(|_| bytes)
    };
    let bytes = match file.as_os_str() == "-" {
        true => read(&mut std::io::stdin().lock()),
        false => std::fs::File::open(file).and_then(|mut file| read(&mut file)),
    };
    let bytes = bytes.context("cannot read it").map_err(|error| within(file, &format!("{error:#}")))?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(within(file, "longer than 32 MiB, the limit of routers"));
    }
    String::from_utf8(bytes).map_err(|error| within(file, &format!("not UTF-8: {error}")))
}

/// Makes a body of /v1/chat/completions. It keeps the original text instead of parsing it, since templates show the
/// fields of tools in their order.
fn chat(text: &str) -> Result<Vec<u8>, String> {
    match text.trim_start().chars().next() {
        Some('[') => Ok(format!("{{\"messages\":{text}}}").into_bytes()),
        Some('{') => Ok(text.as_bytes().to_vec()),
        _ => Err("not JSON: expected an array of messages, or a body of /v1/chat/completions".to_owned()),
    }
}

fn tokens(text: &str) -> Result<Vec<u32>, String> {
    if text.trim_start().starts_with('[') {
        return serde_json::from_str(text).map_err(|error| format!("not a JSON array of token ids: {error}"));
    }
    let words = text.split(|c: char| c.is_whitespace() || c == ',').filter(|word| !word.is_empty());
    let mut ids = Vec::new();
    for word in words {
        let Ok(id) = word.parse() else {
            let shown: String = word.chars().take(20).collect();
            return Err(format!("'{shown}' is not a token id: expected a number from 0 to 4294967295"));
        };
        ids.push(id);
    }
    Ok(ids)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::tests::given;

    #[test]
    fn token_ids_are_json_or_plain_numbers() {
        assert_eq!(tokens("[1, 2,3]\n"), Ok(vec![1, 2, 3]));
        assert_eq!(tokens("1 2,3\n4, 5"), Ok(vec![1, 2, 3, 4, 5]));
        assert_eq!(tokens(""), Ok(vec![]));
        for (bad, said) in
            [("[1, -2]", "not a JSON array"), ("1 x", "'x' is not a token id"), ("4294967296", "0 to 4294967295")]
        {
            let error = tokens(bad).unwrap_err();
            assert!(error.contains(said), "{bad}: {error}");
        }
    }

    #[tokio::test]
    async fn the_tokenizer_of_a_weft_up_is_for_its_own_model() {
        let state = tempfile::tempdir().unwrap();
        let folder = up::model_folder(state.path());
        std::os::unix::fs::symlink(concat!(env!("CARGO_MANIFEST_DIR"), "/../assets/sim-8b"), &folder).unwrap();
        let args = given(&format!("--state {}", state.path().display()), &[]);
        let input = InputArgs { prompt: None, chat: None, tokens: None };
        let read = async |tokenizer: &str, named: Option<&PathBuf>| {
            let prompt = PromptArgs { input: input.clone(), model: None, tokenizer: named.cloned() };
            let contract = Contract { tokenizer: tokenizer.to_owned(), ..Contract::default() };
            prompt.files(&args, "m", &[&contract]).await.map(|files| files.is_some())
        };
        let its_own = ModelFiles::load(&folder).unwrap().tokenizer_digest().to_owned();
        assert!(read(&its_own, None).await.unwrap());
        assert!(!read("", None).await.unwrap(), "the engines did not report their tokenizer");
        assert!(!read("another", None).await.unwrap());
        assert!(read("", Some(&folder)).await.unwrap());
        assert!(read("another", Some(&folder)).await.is_err());
    }

    #[tokio::test]
    async fn a_tokenizer_at_which_its_library_panics_is_called_damaged() {
        let folder = tempfile::tempdir().unwrap();
        let tokenizer = r#"{"model": {"type": "BPE", "vocab": {"a": 0}, "merges": [["a", "a"]]}}"#;
        std::fs::write(folder.path().join("tokenizer.json"), tokenizer).unwrap();
        let input = InputArgs { prompt: None, chat: None, tokens: None };
        let prompt = PromptArgs { input, model: None, tokenizer: Some(folder.path().to_owned()) };
        let fault = prompt.files(&given("", &[]), "m", &[]).await.unwrap_err().to_string();
        assert!(fault.contains("is damaged"), "{fault}");
    }

    #[test]
    fn a_contract_is_named_as_its_model_is() {
        let contract = |layout: &str| {
            let model_key = ModelKey { model: "m".into(), layout: layout.into(), ..ModelKey::default() };
            Contract { model_key, ..Contract::default() }
        };
        let roster = Roster { contracts: vec![contract("bf16"), contract("fp8")], ..Roster::default() };
        let catalog = Catalog::of(&roster);
        assert_eq!(contracts_of(&catalog, "m").unwrap().len(), 2);
        let second = &roster.contracts[1];
        assert_eq!(contracts_of(&catalog, &second.id().to_string()).unwrap(), [second]);
    }

    #[test]
    fn each_host_of_an_engine_has_its_own_block_names() {
        let key = |layout: &str| ModelKey { layout: layout.to_owned(), ..ModelKey::default() };
        let contract = Contract { model_key: key("l:host0of2"), ..Contract::default() };
        let key_now = contract.model_key.clone();
        let blocks = vec![BlockHash::from_bytes([7; 32])];
        let first = Prefix {
            contract,
            key: key_now,
            tails: blocks.clone(),
            blocks,
            inner_ends: Vec::new(),
            owner: Owner::NOBODY,
        };
        let hashed = Hashed { model: "m".to_owned(), tokens: 70, prefixes: vec![first] };
        let filled = hashed.filled().unwrap();
        let names: Vec<_> =
            filled.iter().map(|prefix| (&*prefix.contract.model_key.layout, prefix.blocks[0])).collect();
        let named = BlockHasher::new(&key("l:host1of2")).named(&[7; 32]);
        assert_eq!(names, [("l:host0of2", BlockHash::from_bytes([7; 32])), ("l:host1of2", named)]);
        assert_eq!(filled[1].tails, [named]);
        assert!(hashed.only().is_ok(), "routers see a single prefix");
    }

    #[test]
    fn chunks_of_the_tier_cannot_be_selected_by_a_prompt() {
        let [tier, connector] = ["vllm-tier-1", "vllm-2"]
            .map(|layout| Contract::of_one_rank(ModelKey { layout: layout.into(), ..ModelKey::default() }, 1));
        assert!(matches!(by_prompt("m", vec![&tier]), Err(Fault::Refused(why)) if why.contains("WeftTier")));
        assert_eq!(by_prompt("m", vec![&tier, &connector]).unwrap(), [&connector]);
    }

    #[test]
    fn a_prompt_that_fills_no_block_is_a_usage_error() {
        let hashed = Hashed { model: "m".to_owned(), tokens: 5, prefixes: Vec::new() };
        let fault = hashed.filled().unwrap_err();
        assert!(
            matches!(&fault, Fault::Usage(said) if said == "the prompt has 5 tokens: too short for a full block of m"),
            "{fault}"
        );
    }

    #[test]
    fn a_chat_is_its_messages_or_a_whole_body() {
        let messages = r#"[{"role":"user","content":"hi"}]"#;
        let body = format!("{{\"messages\":{messages}}}");
        assert_eq!(chat(messages).unwrap(), body.as_bytes());
        assert_eq!(chat(&body).unwrap(), body.as_bytes());
        assert!(chat("hi").unwrap_err().contains("not JSON"));
        assert!(chat("").unwrap_err().contains("an array of messages"));
    }
}
