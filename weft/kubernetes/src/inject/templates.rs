//! Finds pod templates by their shape, wherever in an object they are. Custom resources have them at places of their own.

use serde_json::Value;

use crate::injection::engines;
use crate::injection::fields::items;

/// The templates of a group of `LeaderWorkerSet`, which are all ranks of one engine.
const RANKS: [&str; 2] = ["leaderTemplate", "workerTemplate"];
/// The groups of a Ray cluster, over whose GPUs an engine spreads its ranks.
const RAY_GROUPS: [&str; 2] = ["headGroupSpec", "workerGroupSpecs"];

/// The templates of pods that may run one engine together.
#[derive(Debug)]
pub(super) struct Group {
    /// Where it is, as a JSON pointer.
    pub(super) at: String,
    /// The same for each template.
    pub(super) templates: Vec<String>,
    /// Each of them is a rank, even one that shows no sign of that.
    pub(super) are_ranks: bool,
}

/// What an object has.
#[derive(Debug, Default)]
pub(super) struct Shapes {
    pub(super) groups: Vec<Group>,
    /// Containers of engines outside of any template: a controller makes up the rest of their pods.
    pub(super) fragments: Vec<String>,
}

impl Shapes {
    pub(super) fn of(object: &Value) -> Self {
        let mut shapes = Self::default();
        shapes.visit(object, "");
        shapes
    }

    /// The parsers limit how deep this goes.
    fn visit(&mut self, value: &Value, at: &str) {
        if is_template(value) {
            return self.groups.push(Group { at: at.to_owned(), templates: vec![at.to_owned()], are_ranks: false });
        }
        if engines::is_engine(value) {
            return self.fragments.push(at.to_owned());
        }
        let earlier = self.groups.len();
        for (name, field) in value.as_object().into_iter().flatten().filter(|(_, field)| has_parts(field)) {
            self.visit(field, &format!("{at}/{}", name.replace('~', "~0").replace('/', "~1")));
        }
        for (number, item) in items(value).iter().enumerate().filter(|(_, item)| has_parts(item)) {
            self.visit(item, &format!("{at}/{number}"));
        }
        let has = |names: [&str; 2]| names.iter().any(|name| value.get(name).is_some());
        if has(RANKS) || has(RAY_GROUPS) {
            let templates = self.groups.drain(earlier..).flat_map(|group| group.templates).collect();
            self.groups.push(Group { at: at.to_owned(), templates, are_ranks: has(RANKS) });
        }
    }
}

fn has_parts(value: &Value) -> bool {
    value.is_object() || value.is_array()
}

/// Other kinds with `spec.containers`, such as `ServingRuntime`, lack fields of a pod.
fn is_template(value: &Value) -> bool {
    value["spec"]["containers"].is_array() && value["kind"].as_str().is_none_or(|kind| kind == "Pod")
}
