//! The command line. Commands of the laboratory are added to its help by [`crate::lab`].

use crate::admin_key::AdminKeyArgs;
use crate::config::ConfigCommand;
use crate::explain::ExplainArgs;
use crate::prepare::PrepareArgs;
use crate::report::ReportArgs;
use crate::router::RouterArgs;
use crate::top::TopArgs;

/// weft keeps the KV cache that inference engines compute, for any engine of the cluster to load again.
#[derive(Debug, clap::Parser)]
#[command(version = weft_version::described(), about, max_term_width = 110, arg_required_else_help = true)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// The roles, and the operator's tools.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// Run a router in front of the engines.
    Router(RouterArgs),
    #[cfg(feature = "cluster")]
    #[command(flatten)]
    Cluster(Box<weft_cluster::Command>),
    #[cfg(not(feature = "cluster"))]
    #[command(external_subcommand)]
    Absent(Vec<String>),
    /// Show what the cache saves, why the rest is computed, and what would save more.
    Report(ReportArgs),
    /// Watch the routers live: what is saved, tiers, engines, and the last routing decisions with their reasons.
    Top(TopArgs),
    /// Show why a router sent a request to its engine, how the request ended, and why a part of its prompt was not
    /// reused.
    Explain(ExplainArgs),
    /// Create a key for the routers' console, and show what to configure.
    AdminKey(AdminKeyArgs),
    /// Check a role's configuration without starting it.
    Config {
        #[command(subcommand)]
        command: ConfigCommand,
    },
    /// Create directories and give them to a user: for an init container that runs as root, before a daemon that does
    /// not.
    #[command(hide = true)]
    Prepare(PrepareArgs),
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory, Parser};

    use super::*;

    fn error(line: &str) -> String {
        Cli::try_parse_from(line.split(' ')).unwrap_err().to_string()
    }

    #[test]
    fn every_command_line_is_sound() {
        Cli::command().debug_assert();
    }

    #[test]
    fn a_prompt_is_given_once_and_in_one_way() {
        let pin = "weft pin --tenant acme --for 2h --prompt p.txt";
        assert!(Cli::try_parse_from(pin.split(' ')).is_ok());
        assert!(error("weft pin --tenant acme --for 2h").contains("<--prompt <FILE>|--chat <FILE>|--tokens <FILE>>"));
        assert!(error(&format!("{pin} --tokens t.json")).contains("cannot be used with"));
        assert!(error("weft pin --tenant acme --prompt p.txt").contains("--for <TIME>"));
        assert!(error("weft pin --tenant acme --for 2 --prompt p.txt").contains("time unit needed"));
    }

    #[test]
    fn clear_needs_a_scope() {
        assert!(error("weft clear").contains("--all|--node <NODE>|--model <MODEL>|--prompt <FILE>"));
        assert!(error("weft clear --all --node n1").contains("cannot be used with"));
        assert!(error("weft clear --prompt a --chat b").contains("cannot be used with"));
        assert!(Cli::try_parse_from("weft clear --tenant acme -y".split(' ')).is_ok(), "a whole tenant, everywhere");
        assert!(Cli::try_parse_from("weft clear --node n1 --model m --prompt a --tenant t -y".split(' ')).is_ok());
    }

    #[test]
    fn routers_are_given_by_address_or_by_name() {
        for line in ["top --router", "explain 7f --router", "audit isolation --router-admin", "doctor --router"] {
            for router in ["10.0.0.5:7421", "localhost:7421"] {
                assert!(Cli::try_parse_from(format!("weft {line} {router}").split(' ')).is_ok(), "{line} {router}");
            }
        }
    }

    #[test]
    fn a_node_is_inspected_by_its_name_or_at_its_address() {
        for node in ["node-1", "10.0.0.7:7411", "localhost:7411"] {
            assert!(Cli::try_parse_from(format!("weft node inspect {node}").split(' ')).is_ok(), "{node}");
        }
        assert!(error("weft node inspect two/words").contains("expected 1 to 63 characters"));
        assert!(error("weft node inspect 10.0.0.7:x").contains("expected ip:port or name:port"));
    }

    #[test]
    fn a_cluster_is_named_in_one_way() {
        for other in ["--cert a.pem", "--metadata 10.0.0.1:7400"] {
            assert!(error(&format!("weft clear --all --state run {other}")).contains("cannot be used with"), "{other}");
        }
    }

    #[test]
    fn json_of_top_needs_once() {
        assert!(error("weft top --json").contains("--once"));
        assert!(Cli::try_parse_from("weft top --once --json".split(' ')).is_ok());
    }

    #[test]
    fn invalid_arguments_are_refused_by_the_parser() {
        assert!(error("weft unpin x").contains("from `weft pins`"));
        assert!(error("weft metadata restore - --stage data --config m.toml").contains("cannot be used with"));
        assert!(error("weft certs revoke n1.pem --reason=").contains("a value is required"));
        assert!(error("weft tenant add two/words").contains("expected 1 to 63 characters"));
        assert!(error("weft tenant set-quota acme ram=1GiB").contains("expected host or disk"));
        assert!(error("weft tenant set-weight acme 0").contains("not in 1..=10000"));
        assert!(error("weft tenant set-quota acme").contains("<TIER=SIZE>"));
        assert!(error("weft certs issue --role node --name n1 --valid 0s").contains("at least 10m"));
    }
}
