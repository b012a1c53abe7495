//! Typical tasks of an operator: adding a tenant and its key, looking a prompt up, pinning it against clearing,
//! clearing it for good, and reading the audit log. Also, a node that runs out of memory evicts everything that is not
//! pinned.

use std::process::Command;
use std::sync::Arc;

use serde_json::{Value, json};
use weft_cluster_tests::{Cluster, await_that, get, output, post, post_as, weft};
use weft_node_client::{AttachConfig, Identity, IdentityReport, NodeClient};
use weft_types::{BlockHasher, ModelKey};

/// Most blocks of the prompt that a node's host memory has.
fn held_by_nodes(found: &Value) -> u64 {
    let holders = found["prefixes"][0]["holders"].as_array().unwrap();
    holders
        .iter()
        .filter(|holder| holder["tier"] == "host")
        .filter_map(|holder| holder["blocks"].as_u64())
        .max()
        .unwrap_or(0)
}

/// Sum of a field over all nodes.
fn over_nodes(cleared: &Value, what: &str) -> u64 {
    cleared["nodes"].as_array().unwrap().iter().filter_map(|node| node[what].as_u64()).sum()
}

/// A prompt that is unique for this number, and its file.
fn prompt(cluster: &Cluster, number: u32) -> (String, String) {
    let text: String = (0..300).map(|word| format!("word{number}x{word} is here ")).collect();
    let file = cluster.state().join(format!("prompt-{number}.txt"));
    std::fs::write(&file, &text).unwrap();
    (text, file.to_str().unwrap().to_owned())
}

/// Has an engine compute and store a prompt.
fn serve(url: &str, text: &str) -> Value {
    let body = json!({ "model": "sim-8b", "prompt": text, "max_tokens": 1 });
    let (status, answer) = post(&format!("{url}/v1/completions"), &body).unwrap();
    assert_eq!(status, 200, "{answer}");
    answer
}

#[test]
fn a_pinned_prompt_is_not_evicted() {
    // Blocks have 16 KiB, so 128 fit into memory, and 64 into a device.
    let cluster = Cluster::start(&["--host-memory", "2MiB", "--device-tokens", "4096"]).unwrap();
    cluster.operator(&["tenant", "add", "demo", "--unsalted"]).unwrap();
    let engine = cluster.engine(1);
    let pinned = prompt(&cluster, 0);
    let first = prompt(&cluster, 1);
    let held = |file: &str| {
        let found = cluster.operator(&["lookup", "--prompt", file]).unwrap();
        (held_by_nodes(&found), found["prefixes"][0]["blocks"].as_u64().unwrap())
    };
    let whole = |file: &str| {
        let (held, all) = held(file);
        Ok((held == all).then_some(all))
    };
    serve(&engine, &pinned.0);
    let blocks = await_that("the prompt is found", || whole(&pinned.1)).unwrap();
    assert!((10..60).contains(&blocks), "{blocks} blocks, at most half of a node's");
    cluster.operator(&["pin", "--tenant", "demo", "--for", "1h", "--prompt", &pinned.1]).unwrap();
    await_that("the node knows of the pin", || {
        let (_, state) = get(&format!("http://{}.21:7411/state", cluster.subnet()))?;
        Ok((serde_json::from_str::<Value>(&state)?["regions"][0]["leased"] == blocks).then_some(()))
    })
    .unwrap();

    serve(&engine, &first.0);
    await_that("the other prompt is found", || whole(&first.1)).unwrap();
    // Store twice as much as fits.
    for number in 2..2 + u32::try_from(3 * 128 / blocks).unwrap() {
        _ = serve(&engine, &prompt(&cluster, number).0);
    }
    let at_own_node = |file: &str| {
        let found = cluster.operator(&["lookup", "--prompt", file]).unwrap();
        let mut holders = found["prefixes"][0]["holders"].as_array().unwrap().iter();
        holders.find(|holder| holder["holder"] == "node-1/host").map_or(0, |holder| holder["blocks"].as_u64().unwrap())
    };
    await_that("what is not pinned is evicted", || Ok((at_own_node(&first.1) == 0).then_some(()))).unwrap();
    assert_eq!(at_own_node(&pinned.1), blocks);
}

#[test]
fn a_pinned_prompt_is_cleared_only_after_it_is_unpinned() {
    let cluster = Cluster::start(&[]).unwrap();
    let (text, file) = prompt(&cluster, 0);
    let file = file.as_str();

    cluster.operator(&["tenant", "add", "demo", "--unsalted", "--lease-blocks", "100"]).unwrap();
    let secret =
        cluster.operator(&["tenant", "key", "add", "demo", "ci"]).unwrap()["secret"].as_str().unwrap().to_owned();
    assert!(secret.starts_with("weft_ci_"), "{secret}");
    assert_eq!(cluster.operator(&["tenant", "show", "demo"]).unwrap()["keys"], json!(["ci"]));
    assert!(!cluster.logs().unwrap().contains(&secret), "the secret is not logged");
    let error = cluster.operator(&["pin", "--tenant", "dmo", "--for", "1h", "--prompt", file]).unwrap_err().to_string();
    assert!(error.contains("exit Some(77)") && error.contains("did you mean demo?"), "{error}");

    cluster.operator(&["tenant", "group", "add", "docs"]).unwrap();
    let public = cluster.operator(&["tenant", "group", "publish", "docs", "system", "--prompt", file]).unwrap();
    let answer = serve(&cluster.router(), &text);
    let blocks = await_that("the prompt is found", || {
        let found = cluster.operator(&["lookup", "--prompt", file])?;
        assert_eq!(found["tokens"], answer["usage"]["prompt_tokens"], "the engine's own tokens");
        let blocks = found["prefixes"][0]["blocks"].as_u64();
        Ok(blocks.filter(|blocks| held_by_nodes(&found) == *blocks))
    })
    .unwrap();
    assert!(blocks > 10, "{blocks} blocks");
    assert_eq!(public["blocks"], blocks);

    let listed_as_held = |status: &Value| {
        let holders = status["holders"].as_array()?;
        let same = |holder: &Value| holder["held"].is_u64() && holder["blocks"] == holder["held"];
        (!holders.is_empty() && holders.iter().all(same)).then_some(())
    };
    cluster.await_status("what is listed is what the nodes say they hold", listed_as_held).unwrap();

    let pinned = cluster.operator(&["pin", "--tenant", "demo", "--for", "1h", "--prompt", file]).unwrap();
    assert_eq!(
        (&pinned["blocks"], &pinned["held_blocks"], &pinned["pinned_blocks"]),
        (&json!(blocks), &json!(blocks), &json!(blocks))
    );
    // Clear at once: nodes wait until they know of all pins that were granted before.
    let cleared = cluster.operator(&["clear", "--all", "--yes"]).unwrap();
    assert_eq!((over_nodes(&cleared, "pinned"), over_nodes(&cleared, "listed")), (blocks, blocks), "{cleared}");
    assert_eq!(held_by_nodes(&cluster.operator(&["lookup", "--prompt", file]).unwrap()), blocks);

    let pin = pinned["lease"].to_string();
    cluster.operator(&["unpin", &pin, "--yes"]).unwrap();
    assert_eq!(cluster.operator(&["pins"]).unwrap()["pins"], json!([]));
    let cleared = cluster.operator(&["clear", "--model", "sim-8b", "--yes"]).unwrap();
    assert_eq!(over_nodes(&cleared, "removed"), blocks, "{cleared}");
    assert_eq!((over_nodes(&cleared, "held"), over_nodes(&cleared, "listed")), (0, 0), "{cleared}");
    for node in ["21", "22"] {
        let (_, state) = get(&format!("http://{}.{node}:7411/state", cluster.subnet())).unwrap();
        let state: Value = serde_json::from_str(&state).unwrap();
        let held = state["regions"].as_array().unwrap().iter().filter_map(|region| region["complete"].as_u64());
        assert_eq!(held.sum::<u64>(), 0, "the node itself: {state}");
    }
    assert_eq!(held_by_nodes(&cluster.operator(&["lookup", "--prompt", file]).unwrap()), 0);

    let audit = cluster.operator(&["metadata", "audit"]).unwrap();
    let asked: Vec<&str> =
        audit["entries"].as_array().unwrap().iter().filter_map(|entry| entry["what"].as_str()).collect();
    let expected = [
        "put tenant demo: weight 100, 100 lease blocks, quota unlimited, without a salt",
        "add key ci to tenant demo",
        "put sharing group docs, public prefixes none",
        "read the salt of sharing group docs",
        &format!("put sharing group docs, public prefixes system ({blocks} blocks)"),
        &format!("pin {blocks} blocks for tenant demo for 3600s"),
        "clear all blocks at node-1, node-2",
        &format!("release lease {pin}"),
        "clear all blocks of model sim-8b at node-1, node-2",
    ];
    assert_eq!(asked, expected);
    assert!(audit["entries"].as_array().unwrap().iter().all(|entry| entry["by"] == "admin/operator"));
}

#[test]
fn a_whole_tenant_is_cleared_and_a_lost_node_is_removed() {
    let mut cluster = Cluster::start(&[]).unwrap();
    let (text, file) = prompt(&cluster, 0);
    cluster.operator(&["tenant", "add", "acme", "--lease-blocks", "100"]).unwrap();
    let mut add = Command::new(weft());
    let added = output(add.args(["tenant", "add", "demo", "--unsalted", "--state"]).arg(cluster.state())).unwrap();
    let message = String::from_utf8(added.stderr).unwrap();
    assert!(added.status.success() && !message.contains("key add"), "its callers need no key: {message}");
    let key = cluster.operator(&["tenant", "key", "add", "acme", "ci"]).unwrap()["secret"].as_str().unwrap().to_owned();
    let body = json!({ "model": "sim-8b", "prompt": text, "max_tokens": 1 });
    let completions = format!("{}/v1/completions", cluster.router());
    let served = |answer: (u16, Value)| (answer.0 == 200).then_some(());
    await_that("the router knows the key", || Ok(served(post_as(&completions, &key, &body)?))).unwrap();
    let found = |tenant: &str| {
        let found = cluster.operator(&["lookup", "--tenant", tenant, "--prompt", &file]).unwrap();
        held_by_nodes(&found)
    };
    let blocks = await_that("the prompt is found", || Ok(Some(found("acme")).filter(|blocks| *blocks > 0))).unwrap();
    let pinned = cluster.operator(&["pin", "--tenant", "acme", "--for", "1h", "--prompt", &file]).unwrap();
    assert_eq!(pinned["held_blocks"], json!(blocks));

    let refused = |args: &[&str]| cluster.operator(args).unwrap_err().to_string();
    let message = refused(&["clear", "--tenant", "acme", "--yes"]);
    assert!(message.contains("exit Some(77)") && message.contains("has 1 pin"), "{message}");
    let message = refused(&["clear", "--tenant", "demo", "--yes"]);
    assert!(message.contains("tenant demo has no salt"), "{message}");
    let message = refused(&["clear", "--tenant", "acme", "--node", "node-1", "--yes"]);
    assert!(message.contains("cannot be combined with --node"), "{message}");
    let cleared = cluster.operator(&["clear", "--tenant", "acme", "--force", "--yes"]).unwrap();
    assert_eq!(cleared, json!({ "tenant": "acme", "pins_ended": 1 }));
    assert_eq!(found("acme"), 0, "no node is asked under the old salt any more");
    assert_eq!(cluster.operator(&["pins"]).unwrap()["pins"], json!([]));
    // The tenant's key is still valid.
    await_that("the prompt is computed again", || Ok(served(post_as(&completions, &key, &body)?))).unwrap();
    await_that("and found again", || Ok((found("acme") == blocks).then_some(()))).unwrap();

    let remove = ["metadata", "node", "remove", "node-2", "--yes"];
    let message = refused(&remove);
    assert!(message.contains("exit Some(77)") && message.contains("node node-2 may be alive"), "{message}");
    cluster.kill_and_wait("node-2").unwrap();
    let removed = await_that("its lease has run out", || Ok(cluster.operator(&remove).ok())).unwrap();
    assert_eq!(removed["endpoints"], json!(["engine-2", "engine-4"]), "{removed}");
    let status = cluster.status().unwrap();
    let names = |of: &str| status[of].as_array().unwrap().iter().map(|one| one["id"].clone()).collect::<Vec<_>>();
    assert_eq!(
        (names("nodes"), names("endpoints")),
        (vec![json!("node-1")], vec![json!("engine-1"), json!("engine-3")])
    );
    let again = cluster.operator(&remove).unwrap();
    assert_eq!(again, json!({ "node": "node-2", "removed": false, "endpoints": [] }));
    let audit = cluster.operator(&["metadata", "audit", "--last", "2"]).unwrap();
    for entry in audit["entries"].as_array().unwrap() {
        assert_eq!(entry["what"], "remove node node-2 and the endpoints at it");
        assert_eq!(entry["outcome"], json!({ "done": true }));
    }
}

#[test]
fn a_model_is_known_after_its_engines_have_stopped() {
    let cluster = Cluster::start(&[]).unwrap();
    let (text, file) = prompt(&cluster, 0);
    let file = file.as_str();
    cluster.operator(&["tenant", "add", "demo", "--unsalted"]).unwrap();
    serve(&cluster.engine(1), &text);
    let found = || {
        let found = cluster.operator(&["lookup", "--prompt", file])?;
        let blocks = found["prefixes"][0]["blocks"].as_u64();
        Ok(blocks.filter(|blocks| *blocks > 0 && held_by_nodes(&found) == *blocks))
    };
    let blocks = await_that("the prompt is found", found).unwrap();

    let engines = cluster.pids().unwrap().into_iter().filter(|(name, _)| name.starts_with("engine-"));
    for (name, _) in engines {
        cluster.terminate(&name).unwrap();
    }
    let no_engine = |status: &Value| (status["endpoints"] == json!([])).then_some(());
    cluster.await_status("all engines have left", no_engine).unwrap();

    assert_eq!(found().unwrap(), Some(blocks), "without --model, since there is only one");
    let pin = ["pin", "--tenant", "demo", "--for", "1h", "--model", "sim-8b", "--prompt", file];
    assert_eq!(cluster.operator(&pin).unwrap()["held_blocks"], blocks);
    let cleared = cluster.operator(&["clear", "--model", "sim-8b", "--force", "--yes"]).unwrap();
    assert_eq!((over_nodes(&cleared, "removed"), over_nodes(&cleared, "held")), (blocks, 0), "{cleared}");
    let error = cluster.operator(&["clear", "--model", "sim-9b", "--yes"]).unwrap_err().to_string();
    assert!(error.contains("exit Some(77)") && error.contains("did you mean sim-8b?"), "{error}");
}

/// Attaches an engine whose name is also its digest and its setting `rope`, and has it store a prompt.
async fn identified(cluster: &Cluster, node: u8, name: &str, tokens: &[u32]) -> (NodeClient, Arc<IdentityReport>) {
    let report = Arc::<IdentityReport>::default();
    report.identify(Identity {
        digest: name.into(),
        settings: [("rope".into(), name.into())].into(),
        may_inherit: true,
    });
    let config =
        AttachConfig { endpoint: name.parse().unwrap(), ..weft_cluster_tests::engine(cluster.socket(node), 4096) };
    let blocks =
        BlockHasher::new(&ModelKey { revision: name.into(), ..config.contract.model_key.clone() }).prefix(tokens);
    let client = NodeClient::attach_as(config, None, Arc::clone(&report)).await.unwrap();
    assert_eq!(report.inherits(), Some(false));
    assert_eq!(client.store(&blocks, weft_cluster_tests::fill).await.stored, blocks.len());
    (client, report)
}

#[test]
fn commands_tell_the_identities_of_one_contract_apart() {
    let cluster = Cluster::start(&["--host-memory", "64MiB", "--contract-memory", "16MiB"]).unwrap();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let tokens: Vec<u32> = (0..128).collect();
    let file = cluster.state().join("tokens.json");
    std::fs::write(&file, json!(tokens).to_string()).unwrap();
    let of_prompt = |args: &[&str], model: &str| {
        cluster.operator(&[args, &["--model", model, "--tokens", file.to_str().unwrap()]].concat())
    };
    let is_found = || {
        let found = of_prompt(&["lookup"], "test")?;
        let held = found["prefixes"].as_array().unwrap().iter().map(|prefix| prefix["holders"][0]["blocks"].as_u64());
        Ok(held.eq([Some(2); 3]).then_some(()))
    };
    let engines =
        [(1, "a"), (2, "b"), (2, "c")].map(|(node, name)| runtime.block_on(identified(&cluster, node, name, &tokens)));
    await_that("the prompt is found once for each identity", is_found).unwrap();

    engines[1].1.count_verification(64, Some("layer 3\ndiffers"));
    let has_mismatch = |status: &Value| (status["mismatches"]["b"] == "layer 3 differs").then(|| status.clone());
    let status = cluster.await_status("the mismatch is shown", has_mismatch).unwrap();
    assert_eq!(
        status["differences"][0],
        json!({"model": "test", "engines": [["a"], ["b"]], "settings": {"rope": ["a", "b"]}})
    );
    for node in ["node-2", &format!("{}.22:7411", cluster.subnet())] {
        let found = cluster.operator(&["node", "inspect", node]).unwrap();
        assert_eq!(found["differences"][0]["settings"], json!({"rope": ["b", "c"]}));
    }
    let doctor = output(Command::new(weft()).args(["doctor", "--no-engines", "--state"]).arg(cluster.state())).unwrap();
    let said = String::from_utf8(doctor.stdout).unwrap();
    assert!(said.contains("test: a / b share no blocks because of rope (a / b)"), "{said}");
    assert!(said.contains("BROKEN   verification     b has found wrong blocks: layer 3 differs"), "{said}");

    cluster.operator(&["tenant", "add", "demo", "--unsalted"]).unwrap();
    assert_eq!(of_prompt(&["pin", "--tenant", "demo", "--for", "1h"], "test").unwrap()["contracts"], 3);
    cluster.operator(&["tenant", "group", "add", "docs"]).unwrap();
    let publish = |model: &str| of_prompt(&["tenant", "group", "publish", "docs", "system"], model);
    let choices = publish("test").unwrap_err().to_string();
    publish(choices.split_whitespace().last().unwrap()).unwrap();
    of_prompt(&["push", "--to", "node-1"], "test").unwrap();

    for (client, _) in &engines {
        runtime.block_on(client.detach());
    }
    let are_gone = |status: &Value| (!status["endpoints"].to_string().contains("test:u8")).then_some(());
    cluster.await_status("the engines have left", are_gone).unwrap();
    await_that("the prompt is found without engines", is_found).unwrap();
    let cleared = of_prompt(&["clear", "--force", "--yes"], "test").unwrap();
    assert_eq!(over_nodes(&cleared, "removed"), 6, "the push has copied no blocks of other identities");
}
