//! A real Envoy in front of real processes asks a router for the endpoint of each request, and forwards the request
//! there: `make gateway`.

use std::collections::BTreeSet;
use std::fs;
use std::io::Read;
use std::process::Command;

use http_body_util::{BodyExt, Full};
use hyper::Request;
use hyper::body::Bytes;
use hyper_util::client::legacy::Client;
use hyper_util::rt::TokioExecutor;
use serde_json::json;
use weft_cluster_tests::{Cluster, Running, await_that, begin, get};

/// Starts a router that only picks endpoints, and the Envoy that asks it.
#[expect(clippy::disallowed_methods, reason = "`make gateway` sets the path")]
fn start(cluster: &Cluster) -> [Running; 2] {
    let folder = cluster.state();
    let subnet = cluster.subnet();
    let mut config = format!(
        "http = '{subnet}.33:8080'\nadmin = '{subnet}.33:7421'\next_proc.listen = '{subnet}.33:9002'\n\
         policy = 'approximate'\nadmission.passing = 1\n"
    );
    for engine in 1..=4 {
        let url = format!("http://{subnet}.{}:8000", 40 + engine);
        config += &format!("[[endpoints]]\nid = 'engine-{engine}'\nurl = '{url}'\nmodels = ['sim-8b']\n");
    }
    let envoy = include_str!("../../envoy/envoy.yaml").replace("SUBNET", subnet);
    let envoy = envoy.replace("LOG", folder.join("forwarded").to_str().unwrap());
    fs::write(folder.join("envoy.yaml"), envoy).unwrap();
    let picker = Running::role("router", folder, "picker", &config).unwrap();
    let program = std::env::var("ENVOY").expect("ENVOY says where it is: run `make gateway`");
    let mut envoy = Command::new(program);
    let envoy = Running::start(envoy.arg("-c").arg(folder.join("envoy.yaml")), folder.join("envoy.log")).unwrap();
    await_that("the router answers", || {
        Ok(get(&format!("http://{subnet}.33:7421/ready")).is_ok_and(|(status, _)| status == 200).then_some(()))
    })
    .unwrap();
    await_that("envoy answers", || {
        Ok(get(&format!("http://{subnet}.34:9901/ready")).is_ok_and(|(status, _)| status == 200).then_some(()))
    })
    .unwrap();
    [picker, envoy]
}

/// Sends a chat through Envoy. Returns the status, the engine from the router's header, and the body.
fn ask(cluster: &Cluster, case: &str, model: &str, text: &str, stream: bool) -> (u16, String, String) {
    ask_with(cluster, ("x-case", case), model, text, stream)
}

/// Like [`ask`], with this header.
fn ask_with(cluster: &Cluster, header: (&str, &str), model: &str, text: &str, stream: bool) -> (u16, String, String) {
    let body =
        json!({"model": model, "messages": [{"role": "user", "content": text}], "max_tokens": 8, "stream": stream});
    let request = Request::post(format!("http://{}.34:8080/v1/chat/completions", cluster.subnet()))
        .header("content-type", "application/json")
        .header(header.0, header.1)
        .body(Full::<Bytes>::from(body.to_string()))
        .unwrap();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let answer = Client::builder(TokioExecutor::new()).build_http().request(request).await.unwrap();
        let engine = answer.headers().get("x-weft-endpoint").map(|name| name.to_str().unwrap().to_owned());
        let status = answer.status().as_u16();
        let body = answer.into_body().collect().await.unwrap().to_bytes();
        (status, engine.unwrap_or_default(), String::from_utf8(body.to_vec()).unwrap())
    })
}

/// Engines to which Envoy forwarded the requests of a case, according to its log. Waits until the log has all of them.
fn forwarded(cluster: &Cluster, case: &str, requests: usize) -> Vec<String> {
    await_that("envoy has written down what it did", || {
        let log = fs::read_to_string(cluster.state().join("forwarded")).unwrap_or_default();
        let lines: Vec<Vec<_>> = log.lines().map(|line| line.split(' ').map(str::to_owned).collect()).collect();
        let hosts: Vec<_> = lines.into_iter().filter(|line| line[0] == case).map(|line| line[2].clone()).collect();
        Ok((hosts.len() == requests).then_some(hosts))
    })
    .unwrap()
}

#[test]
#[ignore = "needs Envoy: make gateway"]
fn requests_go_where_the_router_says() {
    let cluster = Cluster::start(&[]).unwrap();
    let _running = start(&cluster);
    let host = |engine: &str| format!("{}.4{}:8000", cluster.subnet(), engine.strip_prefix("engine-").unwrap());

    // Each request goes to the engine that the router's answer names, and different prompts go to different engines.
    let texts: Vec<String> = (0..12).map(|number| format!("{number} ").repeat(2000)).collect();
    let first: Vec<_> = texts.iter().map(|text| ask(&cluster, "first", "sim-8b", text, false)).collect();
    assert!(first.iter().all(|(status, _, body)| *status == 200 && body.contains("choices")), "{first:?}");
    let picked: Vec<_> = first.iter().map(|(_, engine, _)| host(engine)).collect();
    assert_eq!(forwarded(&cluster, "first", 12), picked);
    assert!(picked.iter().collect::<BTreeSet<_>>().len() > 1, "{picked:?}");

    // Prompts with the same beginning go to the same engine again, streamed ones too.
    let again: Vec<_> =
        texts.iter().map(|text| ask(&cluster, "again", "sim-8b", &format!("{text} more"), true)).collect();
    assert!(again.iter().all(|(status, _, body)| *status == 200 && body.contains("[DONE]")), "{again:?}");
    assert_eq!(forwarded(&cluster, "again", 12), picked);

    // Clients receive the router's refusals.
    let (status, _, body) = ask(&cluster, "unknown", "gpt-0", "Hi", false);
    assert!(status == 404 && body.contains("model_not_found"), "{status} {body}");

    // If a request comes with a subset of endpoints, one of them is picked, no matter where its prompt was before. The
    // request fails if no engine is in the subset.
    let other = picked.iter().find(|engine| **engine != picked[0]).unwrap();
    let among = |subset: &str| ask_with(&cluster, ("x-subset", subset), "sim-8b", &texts[0], false);
    let (status, engine, body) = among(other);
    assert!(status == 200 && host(&engine) == *other, "{status} {engine} {body}");
    let (status, _, body) = among("192.0.2.1:8000");
    assert!(status == 503 && body.contains("no_endpoint"), "{status} {body}");

    // Only one request may be at an engine at a time. While there is one, a request that does not want to wait is shed.
    let long = json!({"model": "sim-8b", "prompt": "Hi", "max_tokens": 15_000, "ignore_eos": true, "stream": true});
    let mut answer = begin(&format!("{}.34:8080", cluster.subnet()), "/v1/completions", &long).unwrap();
    answer.read_exact(&mut [0]).unwrap();
    let (status, _, body) = ask_with(&cluster, ("x-weft-deadline-ms", "0"), "sim-8b", "Hi", false);
    assert!(status == 429 && body.contains("rate_limit_exceeded"), "{status} {body}");
    drop(answer);

    // The router still picks an engine that has just died. Envoy then tries the next one in the router's order.
    cluster.kill("engine-2").unwrap();
    let after: Vec<_> = texts.iter().map(|text| ask(&cluster, "after", "sim-8b", text, false).0).collect();
    assert_eq!(after, [200; 12]);
    assert!(forwarded(&cluster, "after", 12).iter().all(|engine| *engine != host("engine-2")));
}
