//! With tails, the router expects only the usable part of what the index lists.

use weft_types::{BlockHasher, ModelKey};

use crate::cluster::{Cluster, contract, soon};
use crate::engine::Engine;
use crate::explain::{explained, id};
use crate::prefix::prompt;

#[tokio::test]
async fn a_hit_is_predicted_up_to_the_last_checkpoint() {
    let mut engine = Engine::start().await;
    let cluster = Cluster::of_roster(&[&engine], |_| {}).await;
    let key = ModelKey { layout: "tails2x1+1x2:next1".to_owned(), ..contract().model_key };
    cluster.directory.change(|roster| {
        for endpoint in roster.endpoints.values_mut() {
            endpoint.contracts[0].model_key = key.clone();
        }
    });
    let (content, tokens) = prompt();
    let blocks = BlockHasher::new(&key).prefix(&tokens);
    let tails = |end| key.hit_rule().slots(&blocks, end..=end);
    cluster.directory.store_blocks("e0:0/device", &blocks[..4]);
    cluster.directory.store_blocks("n0/host", &[&blocks[..4], &tails(2), &tails(4)[1..]].concat());
    let mut ask = async || explained(&cluster, &id(&cluster, &mut engine, &content, "{}").await).await;
    // Until the router has read the new roster.
    soon(async { while ask().await["attempts"][0]["picked"]["overlap"]["local_tokens"] == 0 {} }).await;
    let partly = ask().await;
    assert_eq!(partly["predicted"]["hit_tokens"], 128, "{partly}");
    assert_eq!(partly["missed"][0]["reason"], "no-tail", "{partly}");
    cluster.directory.store_blocks("n0/host", &tails(4)[..1]);
    assert_eq!(ask().await["predicted"]["hit_tokens"], 256);
}
