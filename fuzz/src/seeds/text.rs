//! Text from people and clients: request bodies, prompts, configuration, Redis commands.

use super::Seed;

const CHAT: &str = r#"{"model":"sim-8b","messages":[{"role":"system","content":"Be brief."},{"role":"user","content":"Say \"hi\"\n"}],"cache_salt":"x","stream":true}"#;
const COMPLETION: &str = r#"{"model":"sim-8b","prompt":[1,2,3,4],"max_tokens":8,"cache_salt":null}"#;
const MESSAGES: &str = r#"{"model":"sim-8b","max_tokens":8,"system":[{"type":"text","text":"Be brief."}],"messages":[{"role":"user","content":"Say \"hi\""},{"role":"assistant","content":[{"type":"thinking","thinking":"Hm.","signature":"s"},{"type":"tool_use","id":"t1","name":"say","input":{"word":"hi"}}]},{"role":"user","content":[{"type":"tool_result","tool_use_id":"t1","content":"said"}]}],"tools":[{"name":"say","description":"Says it.","input_schema":{"type":"object","properties":{"word":{"type":"string"}}}}]}"#;
const RESPONSES: &str = r#"{"model":"sim-8b","instructions":"Be brief.","input":[{"role":"user","content":[{"type":"input_text","text":"Say \"hi\""}]},{"type":"function_call","call_id":"c1","name":"say","arguments":"{\"word\":\"hi\"}"},{"type":"function_call_output","call_id":"c1","output":"said"}],"tools":[{"type":"function","name":"say","parameters":{"type":"object","properties":{"word":{"type":"string"}}}}]}"#;
const TABLE: &str = "Time (s);prompt_tokens;hash_ids\n0,5;1.000,0;\"[0, 1]\"\n";
const LOG: &str = "{\"startTime\":\"16/11/2023 18:15:46+01:00\",\"prompt_tokens\":9,\"request\":{\"system\":\"a\",\"messages\":[{\"role\":\"user\",\"content\":\"b\"}]}}\n";
const ROUTER: &str = r#"
name = "router-1"
http = "127.0.0.1:8080"
metadata = ["127.0.0.1:7400"]
policy = "weft"
models = [{ name = "m", folder = "/m" }]
endpoints = [{ id = "e1", url = "http://127.0.0.1:8000", models = ["m"] }]
[limits]
body = "16MiB"
[identity]
cert = "c.pem"
key = "c.key"
ca = "ca.pem"
"#;
const NODE: &str = r#"
name = "node-1"
socket = "/run/weft/node.sock"
host_memory = "64GiB"
metadata = ["127.0.0.1:7400"]
anti_entropy = "60s"
disk = { path = "/d", size = "1TiB", admission = "all" }
resp = { listen = "127.0.0.1:6379" }
"#;
const METADATA: &str = r#"
member = 1
data = "/d"
[members]
1 = "127.0.0.1:7400"
[identity]
cert = "c.pem"
key = "c.key"
ca = "ca.pem"
"#;
const MANIFESTS: &str = r#"kind: Service
---
kind: Deployment
spec:
  template:
    metadata: {labels: {weft/inject: "true"}, annotations: {weft/containers: a, weft/settings: "{}"}}
    spec:
      volumes: [{name: b, secret: {defaultMode: 0440}}]
      containers:
        - name: a
          command: [sh, -c, vllm serve m]
          env: [{name: PYTHONPATH, value: /app}]
          resources: {limits: {cpu: 1}}
"#;
const REDIS: &str = "*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$5\r\nvalue\r\n*2\r\n$3\r\nGET\r\n$1\r\nk\r\nPING\r\n*3\r\n$5\r\nHELLO\r\n$1\r\n3\r\n$4\r\nAUTH\r\n";

const ANSWER: &str = "data: {\"choices\":[{\"text\":\"hi\"}]}\n\ndata: {\"choices\":[],\"usage\":{\"prompt_tokens\":300,\"prompt_tokens_details\":{\"cached_tokens\":256}}}\n\ndata: [DONE]\n\n";
const ERROR: &str = "data: {\"error\":{\"message\":\"cache_salt: saltsalts\",\"code\":503}}\n\n";
const TEMPLATE: &str = "{{ bos_token }}{% for message in messages %}{% if message['role'] == 'system' and not loop.first %}{{ raise_exception('late') }}{% endif %}<{{ message.role }}>{{ message.content | trim }}{% endfor %}{% if tools %}{{ tools | tojson(indent=2) }}{% endif %}{% if add_generation_prompt %}<assistant>{% endif %}";

pub(crate) fn seeds() -> Vec<Seed> {
    let text = |target, name, text: &str| Seed { target, name, bytes: text.as_bytes().to_vec() };
    // The target reads the API from the first byte.
    let prompt = |name, api: u8, body: &str| Seed { target: "prompt", name, bytes: [&[api], body.as_bytes()].concat() };
    vec![
        text("body", "chat", CHAT),
        text("body", "completion", COMPLETION),
        text(
            "drives",
            "one",
            r#"{"mounts":{"/a":{"point":"/","has_state":true,"bytes":9}},"balance_days":0.5,"saved_at":1}"#,
        ),
        prompt("chat", 1, CHAT),
        prompt("completion", 0, COMPLETION),
        prompt("messages", 2, MESSAGES),
        prompt("responses", 3, RESPONSES),
        text("trace", "table", TABLE),
        text("trace", "log", LOG),
        text("config", "router", ROUTER.trim_start()),
        text("config", "node", NODE.trim_start()),
        text("config", "metadata", METADATA.trim_start()),
        text("layout", "inner", "vllm-2:tails3x1:inner128"),
        text("layout", "tails", "vllm-2:host0of2:tails3x1+10x16:next1"),
        text("manifests", "deployment", MANIFESTS),
        text("resp", "set-get-ping", REDIS),
        text("answer", "streamed", ANSWER),
        text("answer", "error", ERROR),
        text("template", "roles-and-tools", TEMPLATE),
    ]
}
