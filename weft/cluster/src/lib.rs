//! The part of `weft` that a router alone does not need: the metadata group, the node daemon, and the operators' commands
//! for a cluster.
#![expect(clippy::print_stdout, reason = "a command line answers on standard output")]

mod audit;
mod catalog;
mod certs;
mod checkpoints;
mod clear;
mod cluster;
mod confirm;
mod doctor;
mod drain;
mod identities;
mod lookup;
mod metadata;
mod node;
mod pin;
mod prompt;
mod push;
mod releases;
mod roles;
mod sampled;
mod status;
mod tenant;

use std::process::ExitCode;

use weft_command::run::ended;
// The commands use these as `crate::table` and so on.
use weft_command::{client, fault, http, median, table, up};
use weft_kubernetes::copy_connector::{self, CopyConnectorArgs};
use weft_kubernetes::inject::{self, InjectArgs};
use weft_kubernetes::injector::{self, InjectorArgs};

use crate::audit::AuditCommand;
use crate::certs::CertsCommand;
use crate::clear::ClearArgs;
use crate::cluster::OperatorArgs;
use crate::doctor::DoctorArgs;
use crate::drain::DrainArgs;
use crate::lookup::LookupArgs;
use crate::metadata::MetadataArgs;
use crate::node::NodeArgs;
use crate::pin::{PinArgs, RepinArgs, UnpinArgs};
use crate::push::PushArgs;
use crate::tenant::TenantCommand;

/// Roles and commands of a cluster.
#[derive(Debug, clap::Subcommand)]
#[expect(private_interfaces, reason = "only `run` reads the arguments that clap has parsed")]
pub enum Command {
    /// Run a member of the metadata group. Subcommands query or change a running group.
    Metadata(MetadataArgs),
    /// Run the node daemon of a GPU host. Subcommands inspect a running one.
    Node(NodeArgs),
    /// Show members, nodes, endpoints, and blocks by tier.
    Status(OperatorArgs),
    /// Check this host, the operator's certificate and the cluster, and say how to fix what is wrong.
    Doctor(DoctorArgs),
    /// Manage tenants: quotas, weights, API keys, and groups that share public prefixes.
    Tenant {
        /// What to do.
        #[command(subcommand)]
        command: TenantCommand,
    },
    /// Show how much of a prompt each engine and node has, as a router would find it, and why not more.
    Lookup(LookupArgs),
    /// Protect the blocks of a prompt from eviction for a limited time, on a tenant's budget.
    Pin(PinArgs),
    /// List the active pins, and how much of their tenants' budgets they use.
    Pins(OperatorArgs),
    /// Extend a pin.
    Repin(RepinArgs),
    /// End a pin before its time.
    Unpin(UnpinArgs),
    /// Drop blocks from nodes: all, those of a node or a model, or those of a prompt. Pinned blocks stay.
    Clear(ClearArgs),
    /// Stop a node, after it has handed the blocks that only it has to other nodes.
    Drain(DrainArgs),
    /// Have a node fetch the blocks of a prompt ahead of requests for them.
    Push(PushArgs),
    /// Check tenant isolation on a running cluster.
    Audit {
        /// What to check.
        #[command(subcommand)]
        command: AuditCommand,
    },
    /// Create the cluster's CA and certificates, and revoke certificates.
    Certs {
        /// What to do.
        #[command(subcommand)]
        command: CertsCommand,
    },
    /// Add weft to the pods of vLLM and SGLang in Kubernetes manifests, as the chart's webhook does with labelled pods.
    Inject(InjectArgs),
    /// Run that webhook.
    Injector(InjectorArgs),
    /// Copy the Python package out of weft's image: for an init container in the pod of an engine.
    #[command(hide = true)]
    CopyConnector(CopyConnectorArgs),
}

impl Command {
    /// Runs the command to its end.
    pub async fn run(self) -> ExitCode {
        let outcome = match self {
            Self::Metadata(MetadataArgs { role, command: None }) => return roles::metadata(&role).await,
            Self::Node(NodeArgs { role, command: None }) => return roles::node(&role).await,
            Self::Metadata(MetadataArgs { command: Some(command), .. }) => metadata::run(&command).await,
            Self::Node(NodeArgs { command: Some(command), .. }) => node::run(&command).await,
            Self::Status(args) => status::run(&args).await,
            Self::Doctor(args) => doctor::run(&args).await,
            Self::Tenant { command } => tenant::run(&command).await,
            Self::Lookup(args) => lookup::run(&args).await,
            Self::Pin(args) => pin::pin(&args).await,
            Self::Pins(args) => pin::list(&args).await,
            Self::Repin(args) => pin::repin(&args).await,
            Self::Unpin(args) => pin::unpin(&args).await,
            Self::Clear(args) => clear::run(&args).await,
            Self::Drain(args) => drain::run(&args).await,
            Self::Push(args) => push::run(&args).await,
            Self::Audit { command } => audit::run(&command).await,
            Self::Certs { command } => certs::run(&command).await,
            Self::Inject(args) => inject::run(&args),
            Self::Injector(args) => return injector::serve(args).await,
            Self::CopyConnector(args) => return copy_connector::run(&args),
        };
        ended(outcome, fault::exit_code)
    }
}

/// Checks the configuration of a metadata member without starting it.
pub fn check_metadata(config: &weft_metadata::Config) -> Result<(), weft_metadata::BindError> {
    Ok(config.check()?)
}

/// Checks the configuration of a node without starting it.
pub fn check_node(config: &weft_node::Config) -> Result<(), weft_node::BindError> {
    weft_node::Node::check(config)
}
