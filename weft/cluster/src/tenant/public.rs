//! `weft tenant group publish|unpublish`: manages prompts whose blocks every tenant of a group may hit.

use serde_json::json;
use weft_metadata_proto::v1::TenantsResponse;
use weft_types::{GroupId, Name, PublicPrefix};

use super::groups::{as_put, find};
use super::{replace, tenants};
use crate::cluster::OperatorArgs;
use crate::confirm::ConfirmArgs;
use crate::fault::unknown;
use crate::prompt::{Extent, PromptArgs, Salted};
use crate::table::counted;

/// Arguments of `weft tenant group publish`.
#[derive(Debug, clap::Args)]
pub(crate) struct PublishArgs {
    /// Name of the group.
    group: GroupId,
    /// Name of the public prefix.
    name: Name,
    #[command(flatten)]
    prompt: PromptArgs,
    #[command(flatten)]
    operator: OperatorArgs,
}

/// Arguments of `weft tenant group unpublish`.
#[derive(Debug, clap::Args)]
pub(crate) struct UnpublishArgs {
    /// Name of the group.
    group: GroupId,
    /// Name of the public prefix.
    name: Name,
    #[command(flatten)]
    operator: OperatorArgs,
    #[command(flatten)]
    confirm: ConfirmArgs,
}

/// Makes a prompt a public prefix of a group.
pub(super) async fn publish(PublishArgs { group, name, prompt, operator }: &PublishArgs) -> anyhow::Result<()> {
    operator
        .with(async |cluster| {
            let roster = cluster.roster().await?;
            let hashed = prompt.hash(cluster, &operator.cluster, &roster, Salted::Group(group), Extent::Likely).await?;
            let blocks = &hashed.only()?.blocks;
            let last = *blocks.last().expect("the one prefix has a block");
            let length = u32::try_from(blocks.len()).unwrap_or(u32::MAX);
            replace(cluster, as_put(group), |known| {
                let old = find(known, group)?.prefixes.clone();
                let mut new = old.clone();
                new.insert(name.clone(), PublicPrefix { blocks: length, last });
                Ok((Some(old), new))
            })
            .await?;
            let json = json!({ "group": group, "prefix": name, "blocks": length, "last": last.to_string() });
            let public = counted(blocks.len(), "block");
            operator.print(&json, &format!("{name} is public in sharing group {group}: {public} of {}", hashed.model));
            Ok(())
        })
        .await
}

/// Removes a public prefix from a group.
pub(super) async fn unpublish(args: &UnpublishArgs) -> anyhow::Result<()> {
    let UnpublishArgs { group, name, operator, confirm } = args;
    let without = |known: &TenantsResponse| -> anyhow::Result<_> {
        let old = find(known, group)?.prefixes.clone();
        let mut new = old.clone();
        if new.remove(name).is_none() {
            let kind = format!("public prefix of group {group} called");
            let all = format!("weft tenant group show {group}");
            return Err(unknown(&kind, name.as_str(), old.keys().map(ToString::to_string), &all).into());
        }
        Ok((Some(old), new))
    };
    operator
        .with(async |cluster| {
            without(&tenants(cluster).await?)?;
            confirm.confirm(&format!("Tenants of group {group} no longer share {name}."))?;
            replace(cluster, as_put(group), without).await
        })
        .await?;
    operator
        .print(&json!({ "group": group, "removed": name }), &format!("{name} is no longer public in group {group}"));
    Ok(())
}
