//! Each kind of advice for which `weft report` promises a gain is followed, and gains 0.7 to 1.3 times as much.

mod clients;
mod operators;

use std::fs;
use std::hash::{DefaultHasher, Hash, Hasher};

use serde_json::{Value, json};
use tempfile::TempDir;
use weft_cluster_tests::{Running, await_that, get, post_by, subnet};

const TOKENIZER: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../weft/assets/sim-8b/tokenizer.json");
/// Like Qwen3's, it prints tools after the system prompt, and reasoning only after the user's last message.
const TEMPLATE: &str = "{{ reasoning_effort }}{% set asked = namespace(at=0) %}\
    {% for message in messages %}{% if message.role == 'user' %}{% set asked.at = loop.index %}{% endif %}{% endfor %}\
    {% for message in messages %}<|im_start|>{{ message.role }}\n\
    {% if loop.index > asked.at %}{{ message.reasoning_content }}{% endif %}{{ message.content }}\
    {% if loop.first and tools %}{{ tools | tojson }}{% endif %}<|im_end|>\n{% endfor %}<|im_start|>assistant\n";

fn number(of: impl Hash) -> usize {
    let mut hasher = DefaultHasher::new();
    of.hash(&mut hasher);
    hasher.finish() as usize
}

/// About so many tokens, which depend only on the name.
fn text(name: impl Hash, tokens: usize) -> String {
    const WORDS: [&str; 8] = [" the", " and", " for", " with", " that", " are", " not", " from"];
    (0..tokens).map(|at| WORDS[number((&name, at)) % WORDS.len()]).collect()
}

fn said(role: &str, content: impl Into<String>) -> Value {
    json!({"role": role, "content": content.into()})
}

/// An application, and the tokens that engines have computed for it.
struct Client {
    url: String,
    name: String,
    requests: u64,
    computed: u64,
}

impl Client {
    fn new(url: &str, name: &str) -> Self {
        Self { url: url.to_owned(), name: name.to_owned(), requests: 0, computed: 0 }
    }

    /// Sends a body of JSON, and returns the response's message.
    fn ask(&mut self, body: &impl ToString) -> Value {
        let body = body.to_string().replacen('{', r#"{"model": "sim-8b", "max_tokens": 2, "#, 1);
        let (status, response) = post_by(&format!("{}/v1/chat/completions", self.url), &self.name, &body).unwrap();
        assert_eq!(status, 200, "{response}");
        let usage = &response["usage"];
        let cached = usage["prompt_tokens_details"]["cached_tokens"].as_u64().unwrap_or(0);
        self.requests += 1;
        self.computed += usage["prompt_tokens"].as_u64().unwrap() - cached;
        said("assistant", response["choices"][0]["message"]["content"].as_str().unwrap())
    }

    /// The report on its requests, from this admin port.
    fn report(&self, admin: &str) -> Value {
        let counted = || {
            let report: Value = serde_json::from_str(&get(&format!("{admin}/report?application={}", self.name))?.1)?;
            let is_whole =
                report["total"]["requests"] == self.requests && !report.to_string().contains("does not answer");
            Ok(is_whole.then_some(report))
        };
        await_that("all requests are counted", counted).unwrap()
    }
}

/// The action of this kind; null if there is none.
fn action<'a>(report: &'a Value, kind: &str) -> &'a Value {
    report["actions"].as_array().unwrap().iter().find(|action| action["kind"] == kind).unwrap_or(&Value::Null)
}

#[track_caller]
fn assert_comes_true(action: &Value, before: &Client, after: &Client) {
    let gained = before.computed as f64 - after.computed as f64;
    let times = gained / action["tokens"].as_f64().unwrap_or(0.0);
    eprintln!("{} {}: {times:.2} times the promise", before.name, action["kind"]);
    assert!((0.7..=1.3).contains(&times), "{} gains {gained} tokens by {action}", before.name);
}

/// A router without nodes, which has no tokenizer, in front of engines with [`TEMPLATE`].
struct RouterAlone {
    url: String,
    admin: String,
    _running: Vec<Running>,
    _folder: TempDir,
}

impl RouterAlone {
    fn start(engines: u8, device_tokens: u32) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let model = folder.path().display();
        fs::copy(TOKENIZER, folder.path().join("tokenizer.json")).unwrap();
        fs::write(folder.path().join("tokenizer_config.json"), json!({"chat_template": TEMPLATE}).to_string()).unwrap();
        let subnet = subnet();
        let mut running = Vec::new();
        let mut config = format!("http = '{subnet}.32:8080'\nadmin = '{subnet}.32:7421'\n");
        for number in 1..=engines {
            let name = format!("engine-{number}");
            let addr = format!("{subnet}.{}:8000", 50 + number);
            let sizes =
                format!("device_tokens = {device_tokens}\nkv_bytes_per_token = 16\npace.prefill_tokens_per_s = 100000");
            let engine = format!("endpoint = '{name}'\naddr = '{addr}'\nmodel_folder = '{model}'\n{sizes}");
            running.push(Running::role("engine-sim", folder.path(), &name, &engine).unwrap());
            await_that("an engine serves", || Ok(get(&format!("http://{addr}/health")).ok())).unwrap();
            config += &format!("[[endpoints]]\nid = '{name}'\nurl = 'http://{addr}'\nmodels = ['sim-8b']\n");
        }
        running.push(Running::role("router", folder.path(), "router", &config).unwrap());
        let admin = format!("http://{subnet}.32:7421");
        await_healthy(&admin, engines.into());
        Self { url: format!("http://{subnet}.32:8080"), admin, _running: running, _folder: folder }
    }
}

fn await_healthy(admin: &str, engines: usize) {
    let are_healthy = || {
        let Ok((200, state)) = get(&format!("{admin}/console/state")) else { return Ok(None) };
        let state: Value = serde_json::from_str(&state)?;
        let healthy = state["endpoints"].as_array().unwrap().iter().filter(|one| one["state"] == "healthy");
        Ok((healthy.count() == engines).then_some(()))
    };
    await_that("the router has its engines", are_healthy).unwrap();
}
