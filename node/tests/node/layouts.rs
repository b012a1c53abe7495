//! Which of two layouts an engine gets.

use weft_node_client::{ChooseLayout, NodeClient, chooses_newest};

use crate::fleet::Fleet;
use crate::world::{DEADLINE, Host, attach_config, contract, eventually};

async fn gets_newest(host: &Host) -> Option<bool> {
    let contracts = ChooseLayout { newest: contract("newest").id(), former: contract("model").id() };
    chooses_newest(&host.socket(), contracts).await
}

#[tokio::test]
async fn a_cluster_keeps_the_former_layout_until_an_engine_has_had_the_newest() {
    let fleet = Fleet::new();
    let [first, _second] = [fleet.node(0).await, fleet.node(1).await];
    let are_listed = async || (fleet.group.roster().nodes.len() == 2).then_some(());
    eventually(are_listed).await;
    assert_eq!(gets_newest(fleet.host(1)).await, Some(true));

    fleet.engine(0, "old").await.detach().await;
    first.drain(DEADLINE).await;
    let _first = fleet.node(0).await;
    eventually(are_listed).await;
    assert_eq!(gets_newest(fleet.host(1)).await, Some(false), "another host may have blocks on its drive");

    let mut config = attach_config(&fleet.host(1).socket(), "new");
    config.contract = contract("newest");
    let _engine = NodeClient::attach(config).await.unwrap();
    assert_eq!(gets_newest(fleet.host(0)).await, Some(true));
}

#[tokio::test(start_paused = true)]
async fn without_a_node_there_is_no_answer() {
    assert_eq!(gets_newest(&Host::new()).await, None);
}
