//! The identities of attached engines, for operators: what keeps engines of one model from sharing blocks, and which
//! engines have found blocks to be wrong.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use weft_attach::{Identity, one_line};
use weft_types::{Checksum, Contract, EndpointId, codec, control_message, methods};

/// The name of the checksum of the weights, and its value if they cannot be read (`connectors/weft_kv/revision.py`).
const WEIGHTS: &str = "weights";
const UNREAD: &str = "not readable";

/// The setting that marks an engine with a declaration. Such engines borrow from one another without naming it.
const DECLARED: &str = "harmless";

/// What an identity has besides settings.
const NO_SETTINGS: [&str; 3] = [WEIGHTS, "cleared", "revision"];

// Procedures 60 to 79 are the node's.
methods! {
    /// Returns the identities and mismatches of the node's engines. For operators.
    pub AskIdentities = 73, "identities": () => Identities;
}

/// Response of [`AskIdentities`].
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Identities {
    /// Attached engines whose connector is on.
    pub engines: Vec<EngineIdentity>,
    /// Engines whose verification has failed, with what differed.
    pub mismatches: BTreeMap<EndpointId, String>,
}

/// What decides with whom an engine shares blocks.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct EngineIdentity {
    /// The engine.
    pub endpoint: EndpointId,
    /// The contract that it has attached with.
    pub contract: Contract,
    /// The revision that it is listed with.
    pub revision: String,
    /// The settings of its identity; empty if they are unknown.
    pub settings: BTreeMap<String, String>,
}

control_message!(Identities);

/// Two groups of engines that serve one model name, and share no blocks. Its texts are printable.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Difference {
    /// Name of the model in requests.
    pub model: String,
    /// The model's largest group, and another one.
    pub engines: [Vec<EndpointId>; 2],
    /// Settings that differ, with the value of each group; `None` if it has no such setting.
    pub settings: BTreeMap<String, [Option<String>; 2]>,
}

impl Identities {
    /// For each model name, how each group of engines that share blocks differs from the largest one.
    #[must_use]
    pub fn differences(&self) -> Vec<Difference> {
        let mut by_model = BTreeMap::<&String, Vec<Vec<&EngineIdentity>>>::new();
        let mut engines: Vec<_> = self.engines.iter().collect();
        engines.sort_by_key(|engine| &engine.endpoint);
        for engine in engines {
            for name in engine.model_names() {
                let groups = by_model.entry(name).or_default();
                match groups.iter_mut().find(|group| group[0].shares_with(engine)) {
                    Some(group) => group.push(engine),
                    None => groups.push(vec![engine]),
                }
            }
        }
        let mut differences = Vec::<Difference>::new();
        for (model, mut groups) in by_model {
            groups.sort_by_key(|group| Reverse(group.len()));
            for other in &groups[1..] {
                let engines = [&groups[0], other].map(|group| group.iter().map(|one| one.endpoint.clone()).collect());
                // An heir may be in a group with engines that have no identity.
                let examples = [&groups[0], other]
                    .map(|group| *group.iter().find(|one| !one.settings.is_empty()).unwrap_or(&group[0]));
                // The same engines may serve several names.
                if differences.iter().all(|known| known.engines != engines) {
                    differences.push(Difference { model: one_line(model), engines, settings: differing(examples) });
                }
            }
        }
        differences
    }

    /// Groups of models that could be one: their engines have equal weights and layouts, but no name in common.
    #[must_use]
    pub fn equal_models(&self) -> Vec<BTreeSet<String>> {
        let mut by_weights = BTreeMap::<_, Vec<&EngineIdentity>>::new();
        for engine in &self.engines {
            if let Some(weights) = engine.settings.get(WEIGHTS).filter(|weights| *weights != UNREAD) {
                by_weights.entry((weights, &engine.contract.model_key.layout)).or_default().push(engine);
            }
        }
        let mut groups = Vec::new();
        for engines in by_weights.values() {
            let first = engines[0].model_names();
            let others = engines.iter().filter(|engine| engine.model_names().is_disjoint(&first));
            let models = others.chain(&engines[..1]).map(|engine| one_line(&engine.contract.model_key.model));
            groups.push(models.collect::<BTreeSet<_>>());
        }
        groups.retain(|models| models.len() > 1);
        groups
    }
}

impl Difference {
    /// The setting with which the second group loads the blocks of the first; `None` if they differ in what cannot be harmless.
    #[must_use]
    pub fn declaration(&self) -> Option<String> {
        let is_setting = |name: &String| !name.starts_with("contract.") && !NO_SETTINGS.contains(&name.as_str());
        let named = self.settings.iter().filter(|(name, _)| *name != DECLARED);
        let values: BTreeMap<_, _> = named.map(|(name, [value, _])| (name, value)).collect();
        let is_possible = !values.is_empty() && self.settings.keys().all(is_setting);
        is_possible.then(|| format!(r#""harmless": {}"#, serde_json::json!(values)))
    }
}

impl EngineIdentity {
    pub(crate) fn model_names(&self) -> BTreeSet<&String> {
        let Contract { aliases, model_key, .. } = &self.contract;
        if aliases.is_empty() { BTreeSet::from([&model_key.model]) } else { aliases.iter().collect() }
    }

    /// The same for engines that share blocks.
    pub(crate) fn sharing_key(&self) -> u64 {
        let alone = (self.revision == Identity::PRIVATE).then_some(&self.endpoint);
        Checksum::of(&codec::encode(&(&self.contract.model_key, &self.revision, alone))).get()
    }

    fn shares_with(&self, other: &Self) -> bool {
        self.contract.model_key == other.contract.model_key
            && self.revision == other.revision
            && self.revision != Identity::PRIVATE
    }
}

/// What keeps two engines apart: their settings and contracts, or else only their revisions.
fn differing(engines: [&EngineIdentity; 2]) -> BTreeMap<String, [Option<String>; 2]> {
    let has_settings = engines.iter().all(|engine| !engine.settings.is_empty());
    let all = engines.map(|engine| {
        let key = &engine.contract.model_key;
        let mut settings = if has_settings { engine.settings.clone() } else { BTreeMap::new() };
        settings.insert("contract.model".to_owned(), key.model.clone());
        settings.insert("contract.revision".to_owned(), key.revision.clone());
        settings.insert("contract.layout".to_owned(), key.layout.clone());
        settings.insert("contract.block_tokens".to_owned(), key.block_tokens.get().to_string());
        settings
    });
    let mut found = BTreeMap::new();
    for name in all.iter().flat_map(BTreeMap::keys).filter(|name| all[0].get(*name) != all[1].get(*name)) {
        found.insert(one_line(name), all.each_ref().map(|settings| settings.get(name).map(|value| one_line(value))));
    }
    if found.is_empty() {
        found.insert("revision".to_owned(), engines.map(|engine| Some(one_line(&engine.revision))));
    }
    found
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use weft_types::codec::encode;

    use super::*;

    fn engine(name: &str, revision: &str, settings: &[(&str, &str)]) -> EngineIdentity {
        EngineIdentity {
            endpoint: name.parse().unwrap(),
            contract: Contract { aliases: vec!["m".into(), "n".into()], ..Contract::default() },
            revision: revision.to_owned(),
            settings: settings.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())).collect(),
        }
    }

    fn differences(engines: Vec<EngineIdentity>) -> Value {
        json!(Identities { engines, ..Identities::default() }.differences())
    }

    #[test]
    fn each_group_is_compared_with_the_largest_once_and_as_plain_text() {
        let mut odd = engine("a", "2", &[("rope", "long\x1b[2J"), ("same", "1"), ("new", "1")]);
        odd.contract.model_key.layout = "tp2".to_owned();
        let engines = vec![odd, engine("b", "1", &[]), engine("c", "1", &[("rope", "short"), ("same", "1")])];
        let settings = json!({"rope": ["short", "long [2J"], "new": [null, "1"], "contract.layout": ["", "tp2"]});
        assert_eq!(differences(engines), json!([{"model": "m", "engines": [["b", "c"], ["a"]], "settings": settings}]));
    }

    #[test]
    fn private_engines_are_apart_and_unknown_settings_are_not_compared() {
        let private = |name| engine(name, Identity::PRIVATE, &[("weights", name)]);
        assert_eq!(differences(vec![private("a"), private("b")])[0]["settings"], json!({"weights": ["a", "b"]}));
        let found = differences(vec![private("a"), engine("b", "1", &[])]);
        assert_eq!(found[0]["settings"], json!({"revision": ["private", "1"]}));
    }

    #[test]
    fn only_settings_can_be_declared_harmless() {
        let declaration = |other| {
            let engines = vec![engine("a", "1", &[("version", "0.31\"")]), engine("b", "2", other)];
            Identities { engines, ..Identities::default() }.differences()[0].declaration()
        };
        let line = r#""harmless": {"new":null,"version":"0.31\""}"#;
        assert_eq!(declaration(&[("version", "0.32"), ("new", "1")]).as_deref(), Some(line));
        assert_eq!(declaration(&[("version", "0.32"), ("new", "1"), (DECLARED, "declared")]).as_deref(), Some(line));
        assert_eq!(declaration(&[("weights", "other")]), None);
    }

    #[test]
    fn equal_weights_under_other_names_are_noticed() {
        let named = |model: &str, weights| {
            let mut engine = engine(model, "1", &[("weights", weights)]);
            engine.contract.aliases = vec![model.to_owned()];
            engine.contract.model_key.model = model.to_owned();
            engine
        };
        let engines = vec![named("a", "1"), named("b", "1"), named("c", "2"), named("d", UNREAD), named("e", UNREAD)];
        assert_eq!(json!(Identities { engines, ..Identities::default() }.equal_models()), json!([["a", "b"]]));
    }

    #[test]
    fn the_response_keeps_its_bytes() {
        let one = engine("e", "r", &[("k", "v")]);
        let bytes = [b"\x01\x01e", &*encode(&one.contract), b"\x01r\x01\x01k\x01v\x01\x01e\x01x"].concat();
        let mismatches = [(one.endpoint.clone(), "x".to_owned())].into();
        assert_eq!(encode(&Identities { engines: vec![one], mismatches }), bytes);
    }
}
