//! Connects operators' commands to a cluster: to the members of its metadata group, with a certificate of role admin.

use std::collections::{BTreeMap, HashMap};
use std::ffi::OsString;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV4, UdpSocket};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow};
use parking_lot::Mutex;
use tokio::time::timeout;
use weft_metadata_client::{MetadataClient, MetadataError};
use weft_service::address::{Address, AddressError};
use weft_service::config::IdentityFiles;
use weft_transport::{Fabric, Identity, Metrics, Profile, Target};
use weft_types::{NodeId, NodeSpec, Operated, OperatorAction, Role, Roster};

use crate::fault::Fault;
use crate::metadata::status::{StatusResults, ask_until, leading, reader, voters};
use crate::table::printable;
use crate::up;

/// Longest wait for an answer of the metadata group to an operator's command.
pub(crate) const DEADLINE: Duration = Duration::from_secs(10);

/// Longest wait for peers to learn that the command has ended. The message is sent at once. Members that are down would
/// be waited for.
const CLOSE_WITHIN: Duration = Duration::from_millis(100);

/// Arguments of every operator's command.
#[derive(Debug, clap::Args)]
pub(crate) struct OperatorArgs {
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
    /// Print one JSON object instead of text.
    #[arg(long)]
    pub(crate) json: bool,
}

/// The cluster's address and the operator's certificate. A flag overrides its environment variable, and --state
/// overrides all variables: in a shell that is set up for one cluster, a command for another must not change the first.
#[derive(Debug, clap::Args)]
pub(crate) struct ClusterArgs {
    /// Folder of a running `weft up`, with its members' addresses and an operator's certificate. Default: `run`.
    #[arg(long, conflicts_with_all = ["metadata", "cert", "key", "ca"])]
    state: Option<PathBuf>,
    /// Fabric addresses of metadata members, instead of those of `weft up`. Environment variable: `WEFTADMIN_METADATA`.
    #[arg(long, value_delimiter = ',')]
    metadata: Vec<Address>,
    /// Operator's certificate (`weft certs issue --role admin`), PEM. Environment variable: `WEFTADMIN_CERT`.
    #[arg(long)]
    cert: Option<PathBuf>,
    /// Key of the certificate, PEM. Environment variable: `WEFTADMIN_KEY`.
    #[arg(long)]
    key: Option<PathBuf>,
    /// The cluster's CA, PEM. Environment variable: `WEFTADMIN_CA`.
    #[arg(long)]
    ca: Option<PathBuf>,
    /// The `WEFTADMIN_*` variables that are set.
    #[arg(skip = environment())]
    environment: BTreeMap<&'static str, OsString>,
}

fn environment() -> BTreeMap<&'static str, OsString> {
    let names = ["WEFTADMIN_METADATA", "WEFTADMIN_CERT", "WEFTADMIN_KEY", "WEFTADMIN_CA"];
    names.into_iter().filter_map(|name| Some((name, std::env::var_os(name)?))).collect()
}

/// An open connection to a cluster.
#[derive(Debug)]
pub(crate) struct Cluster {
    /// Fabric addresses of metadata members, as given.
    pub(crate) members: Vec<SocketAddr>,
    /// Must be closed before the process ends, so that peers do not wait for us.
    pub(crate) fabric: Fabric,
    /// Client of these members.
    pub(crate) client: MetadataClient,
    /// Members that were down when this command looked last, and when that was. A command that looks several times does
    /// not wait for them each time.
    pub(crate) down: Mutex<HashMap<SocketAddr, Instant>>,
}

impl Cluster {
    /// A client whose reads go to the leader, if it can be reached: a command must see what the previous one changed, and
    /// changes that depend on a read need the newest state. Without a leader, reads go to the member with the newest
    /// state.
    ///
    /// # Errors
    /// No member answers.
    pub(crate) async fn newest(&self) -> anyhow::Result<MetadataClient> {
        let answers = ask_until(self, |answers| leading(answers).is_some()).await?;
        Ok(match leading(&answers) {
            Some(leader) => MetadataClient::new(self.fabric.clone(), vec![leader]),
            None => reader(self, &answers),
        })
    }

    /// The newest roster.
    pub(crate) async fn roster(&self) -> anyhow::Result<Roster> {
        self.newest().await?.roster(DEADLINE).await.context("cannot read the list of nodes and engines")
    }

    /// Requests a change or a secret. The audit log records it.
    pub(crate) async fn operate(&self, action: OperatorAction) -> anyhow::Result<Operated> {
        self.write(self.client.operate(action, DEADLINE)).await
    }

    /// Waits for a change that a leader has to make, but not if too few members run for there to be one.
    pub(crate) async fn write<T>(&self, change: impl Future<Output = Result<T, MetadataError>>) -> anyhow::Result<T> {
        tokio::select! {
            biased;
            changed = change => Ok(changed?),
            minority = self.minority() => Err(minority),
        }
    }

    /// Resolves if too few members answer to make a change. An operator may reach fewer than the members do, so this is
    /// only for changes that take longer than finding out.
    async fn minority(&self) -> anyhow::Error {
        let is_majority = |answers: &StatusResults| voters(answers).is_some_and(|(all, up)| 2 * up > all);
        match ask_until(self, is_majority).await {
            Ok(answers) if is_majority(&answers) => std::future::pending().await,
            Ok(answers) => {
                let (all, up) = voters(&answers).unwrap_or_default();
                anyhow!(
                    "{up} of {all} metadata members answer, and a change needs a majority: start the others. The \
                     change may still be made then"
                )
            }
            Err(error) => error,
        }
    }
}

/// Finds a node in the roster.
pub(crate) fn known_node<'a>(roster: &'a Roster, node: &NodeId) -> Result<&'a NodeSpec, Fault> {
    roster.nodes.get(node).ok_or_else(|| {
        // Do not suggest similar names: the node may have died.
        Fault::Refused(format!(
            "node {node} is not in the cluster: it is not running, cannot reach metadata, or has another name. See its \
             log, and `weft status` for the nodes that are"
        ))
    })
}

/// Target for calls to a node. They fail if another node answers at its address.
pub(crate) fn target(node: &NodeSpec) -> Target {
    Target { addr: node.fabric, role: Role::Node, name: Some(node.id.name().clone()) }
}

impl OperatorArgs {
    /// Opens the cluster, calls `ask`, and closes the cluster even if `ask` fails.
    pub(crate) async fn with<T>(&self, ask: impl AsyncFnOnce(&Cluster) -> anyhow::Result<T>) -> anyhow::Result<T> {
        let cluster = self.cluster.open()?;
        let answer = ask(&cluster).await;
        let _ = timeout(CLOSE_WITHIN, cluster.fabric.close()).await;
        answer
    }

    /// Prints `json` with `--json`, else `text`.
    pub(crate) fn print(&self, json: &serde_json::Value, text: &str) {
        match self.json {
            true => println!("{json:#}"),
            false => println!("{}", printable(text.trim_end())),
        }
    }
}

impl ClusterArgs {
    /// Reads the certificate and binds a local socket. Sends nothing yet.
    pub(crate) fn open(&self) -> anyhow::Result<Cluster> {
        let (members, files) = self.target()?;
        let pem = files.read()?;
        let identity = Identity::from_pem(&pem.cert, &pem.key, &pem.ca)?;
        let metrics = Metrics::register(&prometheus::Registry::new());
        let fabric = Fabric::bind(unspecified(members[0]), Profile::Control, &identity, metrics)?;
        let client = MetadataClient::new(fabric.clone(), members.clone());
        Ok(Cluster { members, fabric, client, down: Mutex::default() })
    }

    /// The identity files that would be used, if any are known.
    pub(crate) fn identity(&self) -> Option<IdentityFiles> {
        if let Some(files) = self.files().ok()? {
            return Some(files);
        }
        let of_up = up::operator(self.up_state()?);
        of_up.cert.exists().then_some(of_up)
    }

    /// Folder of the `weft up` to use; `None` if the arguments name another cluster.
    pub(crate) fn up_state(&self) -> Option<&Path> {
        let is_other = !self.metadata.is_empty() || self.variable("WEFTADMIN_METADATA").is_some();
        if is_other { None } else { Some(self.state.as_deref().unwrap_or(Path::new("run"))) }
    }

    /// Whether options or variables name a cluster, at least in part.
    pub(crate) fn is_named(&self) -> bool {
        self.state.is_some() || self.up_state().is_none() || !matches!(self.files(), Ok(None))
    }

    /// The environment variable that replaces a flag. An empty one counts as unset.
    fn variable(&self, name: &str) -> Option<&OsString> {
        self.environment.get(name).filter(|value| self.state.is_none() && !value.is_empty())
    }

    /// The members whose names can be resolved; at least one.
    fn members(&self) -> Result<Vec<SocketAddr>, Fault> {
        let given = self.given_members()?;
        let mut members = Vec::new();
        for address in &given {
            match member(address) {
                Some(addr) => members.push(addr),
                None => eprintln!("cannot look up the name in '{}': leaving this member out", address.text()),
            }
        }
        match members.is_empty() {
            true => Err(Fault::Usage("no member's name can be resolved: check them, and that DNS answers".to_owned())),
            false => Ok(members),
        }
    }

    fn given_members(&self) -> Result<Vec<Address>, Fault> {
        match self.variable("WEFTADMIN_METADATA") {
            Some(members) if self.metadata.is_empty() => {
                let members: Result<Vec<_>, AddressError> =
                    members.to_string_lossy().split(',').map(str::parse).collect();
                members.map_err(|error| Fault::Usage(format!("WEFTADMIN_METADATA: {error}")))
            }
            _ => Ok(self.metadata.clone()),
        }
    }

    fn files(&self) -> Result<Option<IdentityFiles>, Fault> {
        let file = |flag: &Option<PathBuf>, name: &str| flag.clone().or_else(|| self.variable(name).map(PathBuf::from));
        let [cert, key, ca] = [&self.cert, &self.key, &self.ca];
        match (file(cert, "WEFTADMIN_CERT"), file(key, "WEFTADMIN_KEY"), file(ca, "WEFTADMIN_CA")) {
            (Some(cert), Some(key), Some(ca)) => Ok(Some(IdentityFiles { cert, key, ca })),
            (None, None, None) => Ok(None),
            _ => {
                let missing =
                    "--cert, --key and --ca (or WEFTADMIN_CERT, _KEY and _CA) are required together: one is missing";
                Err(Fault::Usage(missing.to_owned()))
            }
        }
    }

    /// Addresses of members, and the operator's identity.
    pub(crate) fn target(&self) -> anyhow::Result<(Vec<SocketAddr>, IdentityFiles)> {
        match (self.up_state(), self.files()?) {
            (None, Some(files)) => Ok((self.members()?, files)),
            (None, None) => {
                let expected = "expected an operator's certificate, as `weft certs issue --role admin` makes it";
                Err(Fault::Usage(format!("--metadata requires --cert, --key and --ca: {expected}")).into())
            }
            (Some(_), Some(_)) => {
                let expected = "expected the fabric address of at least one member, such as 10.0.0.1:7400";
                Err(Fault::Usage(format!("--cert requires --metadata: {expected}")).into())
            }
            (Some(state), None) => {
                let members = up::members(state).with_context(|| {
                    format!(
                        "no `weft up` runs in {}: start it, pass its folder with --state, or pass --metadata, --cert, \
                         --key and --ca",
                        state.display()
                    )
                })?;
                Ok((members, up::operator(state)))
            }
        }
    }
}

/// The address of a member. If a name has addresses of both families, the IPv4 address is taken if this host
/// has a route to it: most groups listen on IPv4 alone, and those at `[::]` on both.
fn member(member: &Address) -> Option<SocketAddr> {
    let four = member.reached_from((Ipv4Addr::UNSPECIFIED, 0).into())?;
    let way = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).and_then(|socket| socket.connect(four));
    if way.is_ok() { Some(four) } else { member.reached_from((Ipv6Addr::UNSPECIFIED, 0).into()) }
}

/// Local address for a socket that reaches `peer`. If this host has IPv4 and IPv6, the socket reaches both: members may
/// be at IPv4 addresses, and nodes at IPv6.
pub(crate) fn unspecified(peer: SocketAddr) -> SocketAddr {
    let both = SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0));
    // Connecting a UDP socket sends nothing. It shows whether there is IPv6, and whether IPv4 may go through its
    // sockets.
    let reaches = |peer: SocketAddrV4| UdpSocket::bind(both)?.connect((peer.ip().to_ipv6_mapped(), peer.port()));
    match peer {
        SocketAddr::V4(peer) if reaches(peer).is_err() => SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)),
        _ => both,
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use clap::{Args, Command, FromArgMatches};

    use super::*;

    /// Parses a command line with these environment variables set.
    pub(crate) fn given(line: &str, environment: &[(&'static str, &str)]) -> ClusterArgs {
        let command = ClusterArgs::augment_args(Command::new("weft").no_binary_name(true));
        let args = ClusterArgs::from_arg_matches(&command.get_matches_from(line.split_whitespace())).unwrap();
        ClusterArgs { environment: environment.iter().map(|(name, value)| (*name, value.into())).collect(), ..args }
    }

    /// The first member's address, and the certificate's file.
    fn target(args: &ClusterArgs) -> Result<(String, PathBuf), String> {
        let (members, files) = args.target().map_err(|error| error.to_string())?;
        Ok((members[0].to_string(), files.cert))
    }

    #[test]
    fn flags_override_the_environment_and_state_overrides_all_of_it() {
        let shell = [
            ("WEFTADMIN_METADATA", "10.0.0.1:7400,10.0.0.2:7400"),
            ("WEFTADMIN_CERT", "a.pem"),
            ("WEFTADMIN_KEY", "a.key"),
            ("WEFTADMIN_CA", "ca.pem"),
        ];
        assert_eq!(target(&given("", &shell)), Ok(("10.0.0.1:7400".to_owned(), PathBuf::from("a.pem"))));
        let other = given("--metadata 10.0.0.9:7400 --cert b.pem", &shell);
        assert_eq!(target(&other), Ok(("10.0.0.9:7400".to_owned(), PathBuf::from("b.pem"))));

        let state = given("--state /nowhere", &shell);
        assert_eq!(state.up_state(), Some(Path::new("/nowhere")));
        assert!(target(&state).unwrap_err().contains("no `weft up` runs in /nowhere"));
        assert!(state.identity().is_none(), "the shell's certificate is another cluster's");
    }

    #[test]
    fn empty_variables_count_as_unset_and_an_incomplete_identity_is_refused() {
        let empty = ["WEFTADMIN_METADATA", "WEFTADMIN_CERT", "WEFTADMIN_KEY", "WEFTADMIN_CA"].map(|name| (name, ""));
        let default = given("", &empty);
        assert_eq!((default.up_state(), default.is_named()), (Some(Path::new("run")), false));
        let error = |line: &str| target(&given(line, &empty)).unwrap_err();
        assert!(error("--metadata 10.0.0.1:7400").contains("--metadata requires --cert"));
        assert!(error("--cert a --key b --ca c").contains("--cert requires --metadata"));
        assert!(error("--metadata 10.0.0.1:7400 --cert a").contains("required together"));
    }

    #[test]
    fn where_there_is_ipv6_one_socket_reaches_both_families() {
        let Ok(six) = UdpSocket::bind((Ipv6Addr::LOCALHOST, 0)) else { return };
        let four = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let ours = UdpSocket::bind(unspecified(four.local_addr().unwrap())).unwrap();
        ours.send_to(b"4", (Ipv4Addr::LOCALHOST.to_ipv6_mapped(), four.local_addr().unwrap().port())).unwrap();
        ours.send_to(b"6", six.local_addr().unwrap()).unwrap();
    }
}
