//! `weft inject`: adds weft to the engines in manifests, for those who keep these in git. Documents without an engine stay as
//! they are, with their comments.

mod documents;
mod templates;

use std::path::{Path, PathBuf};

use serde_json::Value;
use weft_command::fault::Fault;
use weft_command::table::printable;

use self::templates::{Group, Shapes};
use crate::injection::fields::text;
use crate::injection::{Injection, Obstacle, engines, is_wanted};

/// Arguments of `weft inject`.
#[derive(Debug, clap::Args)]
pub struct InjectArgs {
    /// Files with manifests in YAML or JSON, or folders of them; `-`: standard input. The result goes to standard output.
    #[arg(default_value = "-", value_name = "FILE")]
    paths: Vec<PathBuf>,
    #[command(flatten)]
    injection: Injection,
}

/// An engine, by the kind and name of its object, and whether it has weft now.
type Outcome = (String, Result<(), Obstacle>);

/// Manifests after an injection.
#[derive(Debug, Default)]
pub struct Injected {
    /// All of them.
    pub manifests: String,
    /// Those of all engines.
    pub outcomes: Vec<Outcome>,
}

impl Injected {
    /// The results of several files, as one stream of YAML.
    fn join(files: Vec<Self>) -> Self {
        let mut all = Self::default();
        let are_several = files.len() > 1;
        for file in files {
            if !all.manifests.is_empty() && !all.manifests.ends_with('\n') {
                all.manifests.push('\n');
            }
            if are_several && !documents::begins_document(&file.manifests) {
                all.manifests.push_str("---\n");
            }
            all.manifests.push_str(&file.manifests);
            all.outcomes.extend(file.outcomes);
        }
        all
    }
}

/// Prints all manifests. Fails afterwards if an engine is left without weft, or there is none.
pub fn run(args: &InjectArgs) -> anyhow::Result<()> {
    let unusable = |path: &Path, reason: String| Fault::Usage(format!("cannot read {}: {reason}", path.display()));
    let mut files = Vec::new();
    for path in &args.paths {
        for file in documents::files(path).map_err(|error| unusable(path, error.to_string()))? {
            let input = documents::read(&file).map_err(|error| unusable(&file, error.to_string()))?;
            files.push(manifests(&args.injection, &input).map_err(|reason| unusable(&file, reason))?);
        }
    }
    let Injected { manifests, outcomes } = Injected::join(files);
    print!("{manifests}");
    for (name, outcome) in &outcomes {
        match outcome {
            Ok(()) => eprintln!("{} has weft", printable(name)),
            Err(obstacle) => eprintln!("{}", printable(&format!("{name} is left as it is: {obstacle}"))),
        }
    }
    match outcomes.iter().filter(|(_, outcome)| outcome.is_err()).count() {
        0 if outcomes.is_empty() => Err(Fault::Refused(
            "no pod seems to run vLLM or SGLang: give its template the label weft/inject: \"true\"".to_owned(),
        )
        .into()),
        0 => Ok(()),
        left => Err(Fault::Refused(format!("{left} of {} engines have no weft", outcomes.len())).into()),
    }
}

/// Injects weft into the documents of a file. The error says which of them is no YAML.
pub fn manifests(injection: &Injection, input: &str) -> Result<Injected, String> {
    let mut result = Injected::default();
    for document in documents::split(input) {
        let before = document.parse()?;
        let mut object = before.clone();
        let objects = match object.get_mut("items").and_then(Value::as_array_mut) {
            Some(listed) => listed.as_mut_slice(),
            None => std::slice::from_mut(&mut object),
        };
        for one in objects {
            result.outcomes.extend(inject_object(injection, one));
        }
        if object == before {
            result.manifests.push_str(&document.text);
        } else {
            result.manifests.push_str("---\n");
            result.manifests.push_str(&serde_saphyr::to_string(&object).map_err(|error| document.fault(&error))?);
        }
    }
    Ok(result)
}

fn inject_object(injection: &Injection, object: &mut Value) -> Vec<Outcome> {
    let Shapes { groups, mut fragments } = Shapes::of(object);
    if is_wanted(object) == Ok(Some(false)) {
        fragments.clear();
    }
    let name = format!("{}/{}", text(&object["kind"]), text(&object["metadata"]["name"]));
    let is_alone = groups.len() == 1 && fragments.is_empty();
    let mut outcomes = Vec::new();
    for group in groups {
        let name = if is_alone { name.clone() } else { format!("{name} at {}", group.at) };
        outcomes.extend(inject_group(injection, &group, object).map(|outcome| (name, outcome)));
    }
    outcomes.extend(fragments.iter().map(|at| (format!("{name} at {at}"), Err(Obstacle::NoTemplate))));
    outcomes
}

/// Gives weft to all ranks of a group, or to none. `None`: it has no engine, or wants no weft.
fn inject_group(injection: &Injection, group: &Group, object: &mut Value) -> Option<Result<(), Obstacle>> {
    let pods: Vec<_> = group.templates.iter().filter_map(|at| Some((at, object.pointer(at)?))).collect();
    let is_labelled = pods.iter().any(|(_, pod)| matches!(is_wanted(pod), Ok(Some(true)) | Err(_)));
    let has_engine = |pod: &Value, by_gpu| engines::find(pod, by_gpu) != Err(Obstacle::NoEngine);
    let is_rank =
        |pod: &Value| group.are_ranks || has_engine(pod, true) || matches!(is_wanted(pod), Ok(Some(true)) | Err(_));
    let ranks: Vec<_> = pods.iter().filter(|(_, pod)| is_rank(pod)).collect();
    if ranks.iter().any(|(_, pod)| is_wanted(pod) == Ok(Some(false))) {
        return is_labelled.then_some(Err(Obstacle::RanksDisagree));
    }
    if !is_labelled && !ranks.iter().any(|(_, pod)| has_engine(pod, false)) {
        return None;
    }
    let changed = ranks.iter().map(|(at, pod)| Ok((*at, is_wanted(pod).and_then(|_| injection.apply(pod))?)));
    let changed: Result<Vec<_>, Obstacle> = changed.collect();
    Some(changed.map(|changed| {
        for (at, pod) in changed {
            if let Some(place) = object.pointer_mut(at) {
                *place = pod;
            }
        }
    }))
}
