//! `weft certs secret`: creates the CAs of a cluster as Kubernetes Secrets. A Job runs it before anything is installed
//! or upgraded.
//!
//! Pods issue their own certificates. Those of metadata members have the cluster's CA, and those of nodes and routers a
//! restricted one, in a Secret of its own: whoever takes over a host can read the Secrets of its pods.
//!
//! The command only creates Secrets and never changes any: its Role needs no other permission, and a second run does
//! not invalidate existing certificates. The pod mounts the Secrets that exist already. The command fails if the
//! restricted CAs are not those of the cluster's CA: their pods and the others would refuse each other. Requests to the
//! API server use the token, CA and namespace that Kubernetes mounts into the pod.

use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use serde_json::{Value, json};
use weft_kubernetes::ApiServer;
use weft_service::certs::{Ca, certificates, has_signed};
use weft_types::{Name, Role};

use crate::fault::Fault;

/// Roles whose pods have a restricted CA.
const RESTRICTED: [Role; 2] = [Role::Node, Role::Router];

/// Arguments of `weft certs secret`.
#[derive(Debug, clap::Args)]
pub(crate) struct SecretArgs {
    /// Name of the Secret with the cluster's CA. Those of the restricted CAs have `-node` and `-router` after it.
    #[arg(long)]
    name: String,
    /// Fail if the cluster's CA does not exist, instead of creating it.
    #[arg(long)]
    existing: bool,
    /// Folder where the pod mounts the Secrets that exist: that of the cluster's CA, and the others in `node` and
    /// `router`.
    #[arg(long, default_value = "/ca")]
    dir: PathBuf,
    /// Name of the cluster, which every certificate contains.
    #[arg(long, default_value = "weft")]
    cluster: Name,
    /// Labels of the Secrets, such as `app.kubernetes.io/part-of=weft`.
    #[arg(long = "label", value_name = "KEY=VALUE")]
    labels: Vec<String>,
    #[command(flatten)]
    api: ApiServer,
}

/// Creates the Secrets that do not exist.
pub(crate) async fn run(args: &SecretArgs) -> anyhow::Result<()> {
    let exists = |folder: &Path| Ca::files(folder).0.exists();
    let (present, missing): (Vec<Role>, Vec<Role>) =
        RESTRICTED.into_iter().partition(|role| exists(&args.dir.join(role.as_str())));
    let ca = if exists(&args.dir) {
        Ca::load(&args.dir)?
    } else if args.existing {
        return Err(Fault::Usage(format!(
            "there is no Secret {0} with ca.pem and ca.key: create it with `weft certs init --dir ca --cluster {1}` and \
             `kubectl create secret generic {0} --from-file=ca/ca.pem --from-file=ca/ca.key`",
            args.name, args.cluster
        ))
        .into());
    } else {
        // Peers would refuse what these issue, and this command cannot replace them.
        if !present.is_empty() {
            bail!(
                "Secret {0} does not exist, but others that its CA signed do: run `kubectl delete secret \
                 --ignore-not-found {0}-node {0}-router`, and try again",
                args.name
            );
        }
        let ca = Ca::create(args.cluster.as_str())?;
        create(args, &args.name, &ca).await?;
        ca
    };
    for role in present {
        if !is_made_from(&ca, &args.dir.join(role.as_str()))? {
            bail!(
                "Secret {0}-{role} is not of the CA in Secret {0}, which was replaced: run `kubectl delete secret \
                 --ignore-not-found {0}-node {0}-router`, and try again. That makes new ones for the same pods",
                args.name
            );
        }
    }
    for role in missing {
        create(args, &format!("{}-{role}", args.name), &ca.delegate(role.as_str())?).await?;
    }
    Ok(())
}

/// Whether this CA signed the restricted one in a folder, and pods with that one trust the same certificates as others.
fn is_made_from(ca: &Ca, folder: &Path) -> anyhow::Result<bool> {
    let (cert, _) = Ca::files(folder);
    let pem = std::fs::read_to_string(&cert).with_context(|| format!("cannot read {}", cert.display()))?;
    let mut found = certificates(&pem);
    let is_signed = found
        .next()
        .is_some_and(|restricted| certificates(ca.cert_pem()).any(|trusted| has_signed(trusted, restricted)));
    Ok(is_signed && found.eq(certificates(ca.cert_pem())))
}

async fn create(args: &SecretArgs, name: &str, ca: &Ca) -> anyhow::Result<()> {
    let path = format!("/api/v1/namespaces/{}/secrets", args.api.namespace()?);
    if !args.api.create(&path, &secret(name, ca, &args.labels)?).await? {
        // It has another CA than this one, which must not sign the others then.
        bail!(
            "Secret {name} exists already, but is not mounted in {}: mount it, or try again if it is new",
            args.dir.display()
        );
    }
    println!("Secret {name}: created a new CA for cluster '{}'", ca.cluster());
    Ok(())
}

fn secret(name: &str, ca: &Ca, labels: &[String]) -> anyhow::Result<Value> {
    let mut map = serde_json::Map::new();
    for label in labels {
        let Some((key, value)) = label.split_once('=') else { bail!("--label '{label}': expected KEY=VALUE") };
        map.insert(key.to_owned(), value.into());
    }
    Ok(json!({
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": { "name": name, "labels": map },
        "type": "Opaque",
        "stringData": { "ca.pem": ca.cert_pem(), "ca.key": ca.key_pem() },
    }))
}

#[cfg(test)]
mod tests;
