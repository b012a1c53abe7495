//! Tokenizers are downloaded from the Hugging Face hub, each one once.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use http::HeaderValue;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tempfile::tempdir;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio_util::sync::{CancellationToken, DropGuard};
use weft_router::{Hub, ModelConfig, Repository};

use crate::cluster::{CHAT, Cluster, chat, soon, tokenizer, until};
use crate::engine::Engine;
use crate::prefix::{asked, is, prompt};

const COMMIT: &str = "0123456789abcdef0123456789abcdef01234567";

/// A hub with one model, `org/model`, which requires authorization.
struct Server {
    port: u16,
    state: Arc<Mutex<State>>,
    _stop: DropGuard,
}

#[derive(Clone, Copy, PartialEq)]
enum State {
    Well,
    /// The model has no file but `tokenizer.json`.
    Bare,
    Down,
    /// Downloads of large files break off in the middle.
    BreaksOff,
}

impl Server {
    async fn start(state: State) -> Self {
        // Listens on all local addresses, because large files are at a different address than the hub.
        let listener = TcpListener::bind("0.0.0.0:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let state = Arc::new(Mutex::new(state));
        let stop = CancellationToken::new();
        let shared = Arc::clone(&state);
        tokio::spawn(stop.clone().run_until_cancelled_owned(async move {
            loop {
                let (socket, _) = listener.accept().await.unwrap();
                tokio::spawn(answer(socket, port, *shared.lock()));
            }
        }));
        Self { port, state, _stop: stop.drop_guard() }
    }

    fn hub(&self, cache: &Path) -> Hub {
        let endpoint = Some(format!("http://127.0.0.1:{}", self.port));
        Hub { cache: cache.to_owned(), endpoint, authorization: Some(HeaderValue::from_static("Bearer mine")) }
    }
}

/// Answers one request.
async fn answer(mut socket: TcpStream, port: u16, state: State) -> std::io::Result<()> {
    let mut request = Vec::new();
    while !request.ends_with(b"\r\n\r\n") {
        if socket.read_buf(&mut request).await? == 0 {
            return Ok(());
        }
    }
    let request = String::from_utf8(request).unwrap();
    let path = request.split(' ').nth(1).unwrap();
    let file = path.rsplit('/').next().unwrap();
    let is_authorized = request.contains("authorization: Bearer mine\r\n");
    let text = fs::read_to_string(tokenizer().join(file)).ok();
    let text = text.filter(|_| state != State::Bare || file == "tokenizer.json");
    let (status, text) = match text {
        _ if state == State::Down => ("503 Service Unavailable".to_owned(), None),
        // Such a store refuses requests with any authorization other than the one in the URL.
        text if path.starts_with("/large/") => {
            (if is_authorized { "400 Bad Request" } else { "200 OK" }.to_owned(), text)
        }
        _ if !path.starts_with("/org/model/resolve/") => ("404 Not Found".to_owned(), None),
        _ if !is_authorized => ("401 Unauthorized".to_owned(), None),
        None => ("404 Not Found".to_owned(), None),
        Some(_) if file == "tokenizer.json" => {
            let location = format!("http://127.0.0.2:{port}/large/{file}");
            (format!("302 Found\r\nx-repo-commit: {COMMIT}\r\nlocation: {location}"), None)
        }
        text => (format!("200 OK\r\nx-repo-commit: {COMMIT}"), text),
    };
    let text = text.unwrap_or_default();
    let head = format!("HTTP/1.1 {status}\r\ncontent-length: {}\r\nconnection: close\r\n\r\n", text.len());
    socket.write_all(head.as_bytes()).await?;
    let sent = match state {
        _ if request.starts_with("HEAD ") => 0,
        State::BreaksOff if path.starts_with("/large/") => text.len() / 2,
        _ => text.len(),
    };
    socket.write_all(&text.as_bytes()[..sent]).await
}

fn model(name: &str) -> Repository {
    Repository::parse(name).unwrap()
}

#[tokio::test]
async fn downloaded_files_are_found_without_the_hub() {
    let server = Server::start(State::Well).await;
    let cache = tempdir().unwrap();
    let hub = server.hub(cache.path());
    let files = soon(hub.get(&model("org/model"))).await.unwrap();
    // The folder is the one that Python's client uses.
    assert_eq!(files, cache.path().join("models--org--model/snapshots").join(COMMIT));
    for file in ["tokenizer.json", "tokenizer_config.json"] {
        assert_eq!(fs::read(files.join(file)).unwrap(), fs::read(tokenizer().join(file)).unwrap());
    }
    let offline = Hub { endpoint: None, ..hub };
    for name in ["org/model", &format!("org/model@{COMMIT}")] {
        assert_eq!(soon(offline.get(&model(name))).await.unwrap(), files);
    }
}

#[tokio::test]
async fn a_tokenizer_without_a_configuration_is_downloaded_once() {
    let server = Server::start(State::Bare).await;
    let cache = tempdir().unwrap();
    let hub = server.hub(cache.path());
    let model = model("org/model");
    let files = soon(hub.get(&model)).await.unwrap();
    assert_eq!(hub.cached(&model), Some(files.clone()));

    // Another program may have downloaded this one file, and not have asked for others.
    fs::remove_dir_all(cache.path().join("models--org--model/.no_exist")).unwrap();
    let offline = Hub { endpoint: None, ..hub.clone() };
    assert_eq!((hub.cached(&model), offline.cached(&model)), (None, Some(files.clone())));
    *server.state.lock() = State::Well;
    soon(hub.get(&model)).await.unwrap();
    assert!(files.join("tokenizer_config.json").exists());
}

#[tokio::test]
async fn an_incomplete_download_is_not_used() {
    let server = Server::start(State::BreaksOff).await;
    let cache = tempdir().unwrap();
    let hub = server.hub(cache.path());
    let model = model("org/model");
    soon(hub.get(&model)).await.unwrap_err();
    assert_eq!(hub.cached(&model), None);
    *server.state.lock() = State::Well;
    assert_eq!(Some(soon(hub.get(&model)).await.unwrap()), hub.cached(&model));
}

#[tokio::test]
async fn errors_of_the_hub_say_what_to_do() {
    let server = Server::start(State::Well).await;
    let cache = tempdir().unwrap();
    let hub = server.hub(cache.path());
    let stranger = Hub { authorization: None, ..hub.clone() };
    let offline = Hub { endpoint: None, ..hub.clone() };
    let without_cache = Hub { cache: tokenizer().join("tokenizer.json"), ..hub.clone() };
    for (hub, name, expected) in [
        (stranger, "org/model", "accept its licence on its page, and set HF_TOKEN"),
        (hub, "org/another", "there is no such repository"),
        (offline, "org/model", "HF_HUB_OFFLINE is set"),
        (without_cache, "org/model", "set HF_HOME to a folder"),
    ] {
        let error = soon(hub.get(&model(name))).await.unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
}

#[tokio::test]
async fn a_router_serves_while_the_hub_is_down_and_gets_the_tokenizer_later() {
    let server = Server::start(State::Down).await;
    let cache = tempdir().unwrap();
    let mut e0 = Engine::start().await;
    let mut e1 = Engine::start().await;
    let cluster = Cluster::of_roster(&[&e0, &e1], |config| {
        let name = "sim-8b".to_owned();
        let repository = Some("org/model".to_owned());
        config.models = vec![ModelConfig { name, repository, folder: None }];
        config.hub = Some(server.hub(cache.path()));
    })
    .await;
    let mut engines = [&mut e0, &mut e1];
    assert_eq!(asked(&cluster, &mut engines, CHAT, &chat("hello", false)).await.1, "0");
    let state = async || serde_json::from_str::<Value>(&cluster.admin("/state").await).unwrap();
    until(async || state().await["faults"].to_string().contains("sim-8b has no tokenizer yet")).await;
    *server.state.lock() = State::Well;
    until(async || state().await["faults"] == json!([])).await;
    assert_eq!(state().await["without_tokenizer"], json!([]));
    let (content, tokens) = prompt();
    cluster.directory.store("e1:0/device", &tokens, 4);
    assert_eq!(asked(&cluster, &mut engines, CHAT, &chat(&content, false)).await, is("e1", 256));
}
