//! Which paths of engines are for clients (docs/http.md).
//!
//! Engines have paths that are not, such as `/flush_cache` and `/update_weights_from_disk`, and get more with each
//! release. So outside `/v1/`, only paths that are named here reach them. The routes are those of vLLM 0.36
//! (`vllm/entrypoints`) and SGLang 1.0.1 (`sglang/srt/entrypoints/http_server.py`).

use http::Method;
use percent_encoding::percent_decode_str;
use weft_prompts::prompt::Surface;

use crate::refusal::{Refusal, brief};

/// Paths at which the router says whether it can serve requests: its own, SageMaker's, and those of engines.
pub(super) const HEALTH: [&str; 4] = ["/health", "/ping", "/ready", "/health_generate"];

/// Paths outside `/v1/` that run the model.
const INFERENCE: [&str; 18] = [
    "/generate",
    "/inference/v1/generate",
    "/invocations",
    "/cohere/v2/chat",
    "/api/chat",
    "/api/generate",
    "/completion",
    "/infill",
    "/generative_scoring",
    "/rerank",
    "/v2/rerank",
    "/v2/embed",
    "/score",
    "/classify",
    "/pooling",
    "/encode",
    "/embedding",
    "/embeddings",
];

/// Paths outside `/v1/` that take a body, and do not run the model.
pub(super) const TEXT_ONLY: [&str; 6] =
    ["/tokenize", "/detokenize", "/parse_function_call", "/separate_reasoning", "/apply-template", "/api/show"];

/// Paths outside `/v1/` at which an engine describes its model.
const DESCRIPTIONS: [&str; 5] = ["/get_model_info", "/model_info", "/tokenizer_info", "/version", "/api/tags"];

/// Paths on which vLLM generates without checking its `--api-key` (`serve/middleware/authenticate.py`).
pub(super) const UNAUTHENTICATED: [&str; 2] = ["/invocations", "/generative_scoring"];

/// Why paths are closed, and the segments that they are known by. These close a path below `/v1/`, too.
const CLOSED: [(&str, &[&str]); 3] = [
    (
        "it changes an engine for all clients: send the request to the engine itself",
        &["load_lora_adapter", "unload_lora_adapter", "fault_tolerance"],
    ),
    ("it shows a request as the engine gets it, with the tenant's salt: use /tokenize", &["render", "derender"]),
    ("it shows what other clients do: ask the engine itself", &["loads"]),
];

/// The API that a path belongs to, if clients may use the path with this method.
pub(super) fn surface(method: &Method, path: &str) -> Result<Surface, Refusal> {
    let takes = |allowed| Err(Refusal::Method { path: path.to_owned(), allowed });
    let unknown = |hint| Err(Refusal::UnknownPath { path: brief(path), hint });
    let reads = matches!(*method, Method::GET | Method::HEAD);
    match (path, *method == Method::POST) {
        // Nearly all requests have one of these paths, in which nothing has to be decoded.
        ("/v1/chat/completions" | "/v1/completions", true) => return Ok(Surface::of(path)),
        ("/v1/chat/completions" | "/v1/completions", false) => return takes("POST"),
        _ if reads && DESCRIPTIONS.contains(&path) => return Ok(Surface::Aside),
        _ if path == "/v1/models" || HEALTH.contains(&path) || DESCRIPTIONS.contains(&path) => {
            return takes("GET, HEAD");
        }
        (_, true) if TEXT_ONLY.contains(&path) => return Ok(Surface::Aside),
        (_, true) if INFERENCE.contains(&path) => return Ok(Surface::of(path)),
        _ if TEXT_ONLY.contains(&path) || INFERENCE.contains(&path) => return takes("POST"),
        ("/vertex_generate", _) => {
            return unknown("its `parameters` can name data of other clients: use /generate");
        }
        _ => {}
    }
    let decoded = percent_decode_str(path).decode_utf8_lossy();
    let has = |segments: &[&str]| decoded.split('/').any(|segment| segments.contains(&segment));
    if let Some((reason, _)) = CLOSED.iter().find(|(_, segments)| has(segments)) {
        return unknown(reason);
    }
    // Engines, or proxies in front of them, read `/v1/../metrics` and `/v1//responses` as other paths.
    if !path.starts_with("/v1/") || decoded.contains("//") || has(&[".", ".."]) {
        return unknown(
            "expected /v1/chat/completions, /v1/completions, /v1/models, another path under /v1/, or one of those in \
             docs/http.md. Paths that control or inspect an engine are not passed on: send these to the engine itself",
        );
    }
    match *method {
        Method::POST => Ok(Surface::of(&decoded)),
        // Browsers ask by `OPTIONS` whether a page may call, and engines would allow all pages.
        Method::OPTIONS => takes("GET, HEAD, POST, PUT, PATCH, DELETE"),
        _ => Ok(Surface::Other),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(method: &Method, path: &str) -> Result<Surface, String> {
        surface(method, path).map_err(|refusal| refusal.to_string())
    }

    #[test]
    fn only_what_is_for_clients_reaches_an_engine() {
        let post = |path| of(&Method::POST, path);
        assert_eq!(post("/v1/chat/completions"), Ok(Surface::Chat));
        assert_eq!(post("/generate"), Ok(Surface::Completion));
        assert_eq!(post("/inference/v1/generate"), Ok(Surface::Tokens));
        assert_eq!(post("/v2/embed"), Ok(Surface::Other));
        assert_eq!(post("/tokenize"), Ok(Surface::Aside));
        assert_eq!(post("/v1/%72esponses"), Ok(Surface::Responses), "as engines read it");
        for (method, path) in [(Method::POST, "/v1/embeddings"), (Method::GET, "/v1/responses/7")] {
            assert_eq!(of(&method, path), Ok(Surface::Other), "{path}");
        }
        for path in [
            "/v1//unload_lora_adapter",
            "/v1/fault%5Ftolerance/apply",
            "/v1/%2Fresponses",
            "/inference/v1/other",
            "/v2/chat",
            "/v1/../sleep",
            "/v1/%2E%2e/sleep",
            "/v1/..%2Fsleep",
            "/v1",
            "/v1%2Fmodels",
            "*",
            "",
        ] {
            assert!(post(path).unwrap_err().starts_with("unknown path "), "{path}");
        }
        assert_eq!(post("/v1/models"), Err("/v1/models accepts only GET, HEAD".to_owned()));
        assert_eq!(post("/model_info"), Err("/model_info accepts only GET, HEAD".to_owned()));
        assert_eq!(of(&Method::GET, "/rerank"), Err("/rerank accepts only POST".to_owned()));
        assert!(of(&Method::OPTIONS, "/v1/messages").unwrap_err().starts_with("/v1/messages accepts only GET, "));
    }

    /// Paths in the first column of the table below a heading of the manual.
    fn documented(heading: &str) -> Vec<&'static str> {
        let manual = include_str!("../../../docs/http.md");
        let section = manual.split_once(heading).unwrap().1.split("\n#").next().unwrap();
        let cells = section.lines().filter_map(|line| line.strip_prefix("| ")?.split(" | ").next());
        cells.flat_map(|cell| cell.split('`')).filter(|word| word.starts_with('/')).collect()
    }

    #[test]
    fn the_manual_says_which_paths_are_passed_on() {
        let passed = documented("### Passed on to an engine");
        for path in &passed {
            assert!(of(&Method::POST, path).or_else(|_| of(&Method::GET, path)).is_ok(), "{path}");
        }
        for path in [&INFERENCE[..], &TEXT_ONLY, &DESCRIPTIONS].concat() {
            assert!(passed.contains(&path), "{path} is missing in docs/http.md");
        }
        let own = documented("### Answered by the router");
        assert!(HEALTH.iter().all(|path| own.contains(path)));
        let closed = documented("### Closed");
        assert!(closed.len() > 80, "the routes of vLLM and SGLang");
        for path in closed {
            for method in [Method::GET, Method::POST, Method::PUT, Method::DELETE] {
                assert!(of(&method, path).is_err_and(|error| error.starts_with("unknown path ")), "{method} {path}");
            }
        }
    }
}
