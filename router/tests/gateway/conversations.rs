//! A router that learns from a node which blocks its engine makes of a request.

use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::sync::{Mutex, mpsc};
use weft_service::certs::Ca;
use weft_transport::{Fabric, Routes};
use weft_types::{
    AskPrompt, BlockHash, BlockHasher, EnginePrompt, PromptRequest, PromptResponse, Remember, RememberRequest,
    RequestTag, Role, Tier,
};

use crate::cluster::{CHAT, COMPLETIONS, Cluster, contract, soon, text};
use crate::engine::Engine;
use crate::explain::explained;
use crate::metadata::{fabric, join_with, member, node, router, spec};

/// A router with a tokenizer, and an engine whose node announces what the test says.
struct World {
    _folder: tempfile::TempDir,
    _metadata: weft_metadata::Metadata,
    _node: Fabric,
    engine: Engine,
    cluster: Cluster,
    announce: mpsc::Sender<(RequestTag, Vec<BlockHash>)>,
    remembered: mpsc::Receiver<RememberRequest>,
}

impl World {
    async fn start() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let ca = Ca::init(folder.path(), "test").unwrap();
        let (metadata, addr) = member(folder.path(), &ca).await;
        let engine = Engine::start().await;
        let cluster = router(folder.path(), &ca, "router-1", addr).await;
        let (announce, announced) = mpsc::channel::<(RequestTag, Vec<BlockHash>)>(1);
        let announced = Arc::new(Mutex::new(announced));
        let prompt = move |_, request: PromptRequest| {
            let announced = Arc::clone(&announced);
            async move {
                let (tag, blocks) = announced.lock().await.recv().await.unwrap();
                assert_eq!(tag, request.tag);
                Ok(PromptResponse(Some(EnginePrompt { tokens: 64 * blocks.len() as u32 + 1, is_stored: true, blocks })))
            }
        };
        let (sender, remembered) = mpsc::channel(8);
        let remember = move |_, request| {
            sender.try_send(request).unwrap();
            std::future::ready(Ok(()))
        };
        let listening = fabric(folder.path(), &ca, Role::Node, "n1");
        let routes = Routes::new().rpc::<AskPrompt, _, _>(&[Role::Router], prompt);
        listening.serve(routes.rpc::<Remember, _, _>(&[Role::Router], remember));
        let n1 = node(folder.path(), &ca, "n1", addr);
        join_with(&n1, "n1", Tier::Host, listening.local_addr()).await;
        n1.put_endpoint(&spec("e1", &engine, "n1"), Duration::from_secs(30)).await.unwrap();
        cluster.metric("weft_router_endpoints{state=\"healthy\"} 1").await;
        Self { _folder: folder, _metadata: metadata, _node: listening, engine, cluster, announce, remembered }
    }

    /// Sends a request of which the engine makes these `blocks`, and waits until the router has counted it `as_such`.
    /// Returns how it was found.
    async fn ask(&mut self, path: &str, body: &Value, blocks: Vec<BlockHash>, as_such: (&str, u32)) -> Value {
        let answering = self.cluster.posting(path, &body.to_string());
        let request = self.engine.asked().await;
        let sent: Value = serde_json::from_slice(&request.body).unwrap();
        let tag = sent["kv_transfer_params"]["weft_tag"].as_str().unwrap().parse().unwrap();
        self.announce.send((tag, blocks)).await.unwrap();
        let (outcome, count) = as_such;
        self.cluster.metric(&format!("weft_router_engine_prompts_total{{outcome=\"{outcome}\"}} {count}")).await;
        if outcome != "agreed" {
            assert_eq!(soon(self.remembered.recv()).await.unwrap().tag, tag);
        }
        request.answer_json("{}");
        let answer = answering.await.unwrap();
        let id = answer.headers()["x-weft-request-id"].to_str().unwrap().to_owned();
        text(answer).await;
        explained(&self.cluster, &id).await["prompt"]["found_by"].clone()
    }
}

fn blocks(token: u32, count: usize) -> Vec<BlockHash> {
    BlockHasher::new(&contract().model_key).prefix(&vec![token; 64 * count])
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_routers_own_tokens_are_used_until_the_engine_has_other_blocks() {
    let mut world = World::start().await;
    let of = |token: u32, count: usize| json!({"model": "sim-8b", "prompt": vec![token; 64 * count + 1]});
    assert_eq!(world.ask(COMPLETIONS, &of(7, 4), blocks(7, 4), ("agreed", 1)).await, "tokenizer");
    assert_eq!(world.ask(COMPLETIONS, &of(7, 6), blocks(7, 6), ("agreed", 2)).await, "tokenizer");
    assert_eq!(world.ask(COMPLETIONS, &of(8, 4), blocks(9, 4), ("differed", 1)).await, "tokenizer");
    assert_eq!(world.ask(COMPLETIONS, &of(8, 6), blocks(9, 6), ("differed", 2)).await, "engine");
    assert_eq!(world.ask(COMPLETIONS, &of(8, 8), blocks(9, 8), ("differed", 3)).await, "engine");
    assert_eq!(world.ask(COMPLETIONS, &of(7, 8), blocks(7, 8), ("agreed", 3)).await, "tokenizer");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_the_router_cannot_render_is_found_by_the_engines_blocks_and_only_under_the_same_salt() {
    let mut world = World::start().await;
    let tools = json!([{"type": "web_search"}, {"type": "custom", "name": "apply_patch"}]);
    let first = json!({"role": "user", "content": "Fix it. ".repeat(200)});
    let call = json!({"type": "custom_tool_call", "call_id": "1", "name": "apply_patch", "input": "+ a line"});
    let result = json!({"type": "custom_tool_call_output", "call_id": "1", "output": "Done"});
    let mut body = json!({"model": "sim-8b", "tools": tools, "input": [first]});
    assert_eq!(world.ask("/v1/responses", &body, blocks(7, 6), ("learnt", 1)).await, "history");
    body["input"] = json!([first, call, result]);
    assert_eq!(world.ask("/v1/responses", &body, blocks(7, 7), ("learnt", 2)).await, "engine");
    body["cache_salt"] = "another's".into();
    assert_eq!(world.ask("/v1/responses", &body, blocks(8, 7), ("learnt", 3)).await, "history");
    let novel = json!({"model": "sim-8b", "messages": [{"role": 7, "content": {"of": "a later release"}}]});
    assert_eq!(world.ask(CHAT, &novel, blocks(9, 1), ("learnt", 4)).await, "history");
}
