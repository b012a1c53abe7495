//! Runs operators' commands against a group of one member: several at a time, and one whose output is lost.

use std::net::{Ipv4Addr, SocketAddr};

use clap::Parser;
use futures_util::future::join_all;
use tempfile::TempDir;
use weft_metadata::{Config, Metadata};
use weft_metadata_proto::v1::TenantStatus;
use weft_service::certs::Ca;
use weft_service::config::IdentityFiles;
use weft_service::telemetry::Telemetry;
use weft_service::testing::{in_time, own_ip};
use weft_types::MemberId;

use super::keys::{self, KeyCommand};
use super::{TenantCommand, run, tenants};
use crate::Command;

/// A command line.
#[derive(Debug, Parser)]
struct Typed {
    #[command(subcommand)]
    command: Command,
}

struct World {
    _member: Metadata,
    _folder: TempDir,
    /// Arguments with the member's address and the operator's certificate.
    operator: String,
}

impl World {
    async fn start() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let ca = Ca::init(folder.path(), "test").unwrap();
        let identity = |role: &str, name: &str| {
            let files = ca.issue_to(folder.path(), role, name, 1).unwrap();
            IdentityFiles { cert: files.cert, key: files.key, ca: Ca::files(folder.path()).0 }
        };
        // The system does not assign this port to the sockets of the commands, which would take it on every host.
        let id = MemberId::new(1);
        let addr = SocketAddr::from((own_ip(), 7400));
        let mut config = Config::new(id, [(id, addr)].into(), folder.path().join("data"), identity("metadata", "1"));
        config.fabric = addr;
        config.admin = (Ipv4Addr::LOCALHOST, 0).into();
        let member = Metadata::bind(config, &Telemetry::for_tests()).await.unwrap();
        let IdentityFiles { cert, key, ca } = identity("admin", "ops");
        let [cert, key, ca] = [cert, key, ca].map(|file| file.display().to_string());
        let operator = format!("--metadata {addr} --cert {cert} --key {key} --ca {ca}");
        let world = Self { _member: member, _folder: folder, operator };
        in_time("the member to lead", async { while world.run("list").await.is_err() {} }).await;
        world
    }

    fn parse(&self, words: &str) -> TenantCommand {
        let line = format!("weft tenant {words} {}", self.operator);
        match Typed::try_parse_from(line.split(' ')).unwrap().command {
            Command::Tenant { command } => command,
            other => panic!("{other:?}"),
        }
    }

    /// Repeats a command that got no connection. Commands wait less than a second for one, and on a busy machine the
    /// handshakes of nine take longer.
    async fn run(&self, words: &str) -> anyhow::Result<()> {
        let connected = async {
            loop {
                match run(&self.parse(words)).await {
                    Err(error) if error.to_string().starts_with("no metadata member answered") => {}
                    outcome => return outcome,
                }
            }
        };
        in_time("a connection to the member", connected).await
    }

    async fn tenants(&self) -> Vec<TenantStatus> {
        let TenantCommand::List(operator) = self.parse("list") else { panic!("another command") };
        operator.with(async |cluster| tenants(cluster).await).await.unwrap().tenants
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_changes_are_all_kept_and_a_removed_tenant_stays_removed() {
    let world = &World::start().await;
    let added = join_all(["add acme --weight 200", "add acme --weight 300"].map(|words| world.run(words))).await;
    let refused: Vec<String> = added.into_iter().filter_map(Result::err).map(|error| error.to_string()).collect();
    assert!(matches!(&refused[..], [one] if one.contains("tenant acme exists already")), "{refused:?}");

    let groups: Vec<String> = (1..=9).map(|number| format!("group-{number}")).collect();
    let joined = groups.iter().map(|group| async move {
        world.run(&format!("group add {group}")).await.unwrap();
        world.run(&format!("group join {group} acme")).await.unwrap();
    });
    join_all(joined).await;
    let its: Vec<String> = world.tenants().await[0].settings.groups.iter().map(ToString::to_string).collect();
    assert_eq!(its, groups);

    let (removed, _) = tokio::join!(world.run("remove acme --yes"), world.run("set-weight acme 7"));
    removed.unwrap();
    assert_eq!(world.tenants().await, []);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_error_for_a_lost_key_says_how_to_get_another() {
    let world = World::start().await;
    world.run("add acme").await.unwrap();
    let TenantCommand::Key { command: KeyCommand::Add(args) } = world.parse("key add acme ci") else {
        panic!("another command")
    };
    let full: &mut [u8] = &mut [0; 8];
    let error = keys::add(&args, full).await.unwrap_err().to_string();
    assert_eq!(
        error,
        "the key is listed, but its secret is lost: run `weft tenant key remove acme ci`, then add another"
    );
    world.run("key remove acme ci --yes").await.unwrap();
    world.run("key add acme ci").await.unwrap();
}
