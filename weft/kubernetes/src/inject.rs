//! `weft inject`: adds weft to the engines in manifests, for those who keep these in git. Documents without an engine stay as
//! they are, with their comments.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use serde_json::Value;
use weft_command::fault::Fault;
use weft_command::table::printable;

use crate::injection::fields::text;
use crate::injection::{Injection, Obstacle, engines, is_wanted};

/// Largest input: some thousands of manifests.
const INPUT_BYTES_MAX: u64 = 64 << 20;

/// Where objects have pods or their templates: a Pod; a Deployment, StatefulSet and the like; a LeaderWorkerSet.
const TEMPLATES: [&str; 4] =
    ["", "/spec/template", "/spec/leaderWorkerTemplate/leaderTemplate", "/spec/leaderWorkerTemplate/workerTemplate"];

/// Arguments of `weft inject`.
#[derive(Debug, clap::Args)]
pub struct InjectArgs {
    /// File with manifests, in YAML or JSON; `-`: standard input. The result goes to standard output.
    #[arg(default_value = "-")]
    file: PathBuf,
    #[command(flatten)]
    injection: Injection,
}

/// Manifests after an injection.
#[derive(Debug, Default)]
pub struct Injected {
    /// All of them.
    pub manifests: String,
    /// Each object with an engine, by kind and name, and whether it has weft now.
    pub outcomes: Vec<(String, Result<(), Obstacle>)>,
}

/// Prints all manifests. Fails afterwards if an engine is left without weft, or there is none.
pub fn run(args: &InjectArgs) -> anyhow::Result<()> {
    let unusable = |reason: String| Fault::Usage(format!("cannot read {}: {reason}", args.file.display()));
    let input = read(&args.file).map_err(|error| unusable(error.to_string()))?;
    let Injected { manifests, outcomes } = manifests(&args.injection, &input).map_err(unusable)?;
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
        left => Err(Fault::Refused(format!("{left} of {} objects with engines have no weft", outcomes.len())).into()),
    }
}

fn read(file: &Path) -> io::Result<String> {
    let source: Box<dyn Read> =
        if file == Path::new("-") { Box::new(io::stdin()) } else { Box::new(File::open(file)?) };
    let mut bytes = Vec::new();
    if source.take(INPUT_BYTES_MAX + 1).read_to_end(&mut bytes)? as u64 > INPUT_BYTES_MAX {
        return Err(io::Error::other("it has more than 64 MiB: split it"));
    }
    let encoding =
        if matches!(bytes[..], [0xff, 0xfe, ..] | [0xfe, 0xff, ..]) { "is UTF-16" } else { "has another encoding" };
    String::from_utf8(bytes).map_err(|_| io::Error::other(format!("it {encoding}: save it as UTF-8")))
}

/// Injects weft into the documents of a file. The error says which of them is no YAML.
pub fn manifests(injection: &Injection, input: &str) -> Result<Injected, String> {
    let mut result = Injected::default();
    for (line, document) in documents(input.trim_start_matches('\u{feff}')) {
        let options = serde_saphyr::options! { legacy_octal_numbers: true };
        let parsed = serde_saphyr::from_str_with_options::<Option<Value>>(&document, options);
        let invalid = |error: &dyn std::error::Error| format!("in the document that begins at line {line}: {error}");
        let before = parsed.map_err(|error| invalid(&error) + &invisible_fault(&document, line))?.unwrap_or_default();
        let mut object = before.clone();
        let objects = match object.get_mut("items").and_then(Value::as_array_mut) {
            Some(listed) => listed.as_mut_slice(),
            None => std::slice::from_mut(&mut object),
        };
        for one in objects {
            let name = format!("{}/{}", text(&one["kind"]), text(&one["metadata"]["name"]));
            result
                .outcomes
                .extend(workload(injection, one).transpose().map(|outcome| (name, outcome.map(|new| *one = new))));
        }
        if object == before {
            result.manifests.push_str(&document);
        } else {
            result.manifests.push_str("---\n");
            result.manifests.push_str(&serde_saphyr::to_string(&object).map_err(|error| invalid(&error))?);
        }
    }
    Ok(result)
}

/// A hint at no-break spaces, which come with text from web pages, and look like spaces in the parser's excerpt.
fn invisible_fault(document: &str, first_line: usize) -> String {
    match document.lines().position(|line| line.contains('\u{a0}')) {
        Some(at) => format!("\nLine {} has a no-break space: replace it with a plain one", first_line + at),
        None => String::new(),
    }
}

/// Each document with the number of its first line. As for kubectl, a line that begins with `---` begins another.
fn documents(input: &str) -> Vec<(usize, String)> {
    let mut documents: Vec<(usize, String)> = Vec::new();
    for (number, line) in (1..).zip(input.split_inclusive('\n')) {
        let is_marker =
            line.strip_prefix("---").is_some_and(|rest| rest.chars().next().is_none_or(char::is_whitespace));
        match documents.last_mut() {
            Some((_, document)) if !is_marker => document.push_str(line),
            _ => documents.push((number, line.to_owned())),
        }
    }
    documents
}

/// An object with weft in all of its templates, whose pods may be ranks of one engine; `None`: it has no engine, or wants no weft.
fn workload(injection: &Injection, object: &Value) -> Result<Option<Value>, Obstacle> {
    let template =
        |path: &'static str| Some((path, object.pointer(path).filter(|pod| pod["spec"]["containers"].is_array())?));
    let templates: Vec<_> = TEMPLATES.into_iter().filter_map(template).collect();
    let labels = templates.iter().map(|(_, pod)| is_wanted(pod)).collect::<Result<Vec<_>, _>>()?;
    let has_engine = templates.iter().any(|(_, pod)| engines::find(pod, false) != Err(Obstacle::NoEngine));
    if labels.contains(&Some(false)) || !has_engine && !labels.contains(&Some(true)) {
        return Ok(None);
    }
    let mut changed = object.clone();
    for (path, pod) in templates {
        if let Some(place) = changed.pointer_mut(path) {
            *place = injection.apply(pod)?;
        }
    }
    Ok(Some(changed))
}
