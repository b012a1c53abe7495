//! Chooses between two layouts of an engine's blocks: the newest, and the one that earlier releases have given it
//! (docs/adr/0070). A deployment keeps the one that it has blocks of, and a new one gets the newest.

use std::time::Duration;

use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;
use weft_attach::ChooseLayout;
use weft_transport::{CallError, RefusalCode};
use weft_types::{control_message, methods};

use super::{Heirs, STEP_WITHIN, in_time};

// Procedures 118 and 119 are the node's, too.
methods! {
    /// Returns which of two contracts the node has been used with. For other nodes.
    pub AskLayout = 119, "layout": LayoutRequest => UsedLayout;
}

/// Request of [`AskLayout`].
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct LayoutRequest(pub ChooseLayout);

/// Answer to a [`LayoutRequest`]. Among several, the last variant counts. Append, never renumber.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum UsedLayout {
    /// Neither.
    None,
    /// Only the former one, or it cannot tell.
    Former,
    /// The newest one.
    Newest,
}

control_message!(LayoutRequest, UsedLayout);

impl Heirs {
    /// Whether an engine should use the newest layout. A node that does not answer counts as new.
    pub(crate) async fn chooses_newest(&self, contracts: ChooseLayout) -> bool {
        let (own, of_peers) = tokio::join!(self.used_layout(contracts), self.used_by_peers(contracts));
        match own.max(of_peers) {
            UsedLayout::None => self.used_in_bucket(contracts).await != UsedLayout::Former,
            used => used == UsedLayout::Newest,
        }
    }

    /// Answers [`AskLayout`].
    pub(crate) async fn used_layout(&self, ChooseLayout { newest, former }: ChooseLayout) -> UsedLayout {
        let until = Instant::now() + STEP_WITHIN / 2;
        let known = self.contracts.all();
        let is_used = async |id| match known.iter().any(|contract| contract.id() == id) {
            true => Ok(true),
            false => in_time(until, "the disk", self.has_on_disk(id)).await,
        };
        UsedLayout::of(is_used(newest).await, is_used(former).await)
    }

    async fn used_by_peers(&self, contracts: ChooseLayout) -> UsedLayout {
        let Some(peers) = &self.peers else { return UsedLayout::None };
        let nodes = peers.0.list(Duration::ZERO).await;
        let request = LayoutRequest(contracts);
        let answers = join_all(nodes.iter().map(|node| peers.0.call::<AskLayout>(node, &request, STEP_WITHIN))).await;
        let used = |answer| match answer {
            Ok(used) => used,
            // Its engines can only have the former one.
            Err(CallError::Refused { refusal, .. }) if refusal.code == RefusalCode::UnknownMethod => UsedLayout::Former,
            Err(_) => UsedLayout::None,
        };
        let unknown = if peers.0.is_listed() { UsedLayout::None } else { UsedLayout::Former };
        answers.into_iter().map(used).fold(unknown, Ord::max)
    }

    async fn used_in_bucket(&self, ChooseLayout { newest, former }: ChooseLayout) -> UsedLayout {
        let Some(objects) = &self.tiers.objects else { return UsedLayout::None };
        let until = Instant::now() + STEP_WITHIN;
        let has = |id| in_time(until, "the bucket", objects.has_contract(id));
        let (newest, former) = tokio::join!(has(newest), has(former));
        UsedLayout::of(newest, former)
    }
}

impl UsedLayout {
    fn of(has_newest: Result<bool, String>, has_former: Result<bool, String>) -> Self {
        match (has_newest, has_former) {
            (Ok(true), _) => Self::Newest,
            (_, Ok(false)) => Self::None,
            _ => Self::Former,
        }
    }
}

#[cfg(test)]
mod tests {
    use weft_types::codec::encode;

    use super::*;

    #[test]
    fn messages_keep_their_bytes() {
        let [newest, former] = [r#""7""#, r#""9""#].map(|id| serde_json::from_str(id).unwrap());
        assert_eq!(encode(&LayoutRequest(ChooseLayout { newest, former })), [7, 9]);
        let all = [UsedLayout::None, UsedLayout::Former, UsedLayout::Newest];
        assert_eq!(all.map(|used| encode(&used)), [[0], [1], [2]]);
    }
}
