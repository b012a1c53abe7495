//! Other people's routers from PyPI, each in a virtual environment of its own, as `make peers` installs them.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::ensure;

/// Another router.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) struct Peer {
    /// Name of its package, and of the folder of its environment.
    pub(super) name: &'static str,
    command: &'static [&'static str],
}

impl Peer {
    pub(super) const VLLM: Self = Self { name: "vllm-router", command: &["bin/vllm-router", "--log-level", "warning"] };
    pub(super) const SGLANG: Self = Self {
        name: "sglang-router",
        command: &["bin/python", "-m", "sglang_router.launch_router", "--log-level", "warn"],
    };

    /// Where it is, in the folder of all of them.
    pub(super) fn program(&self, peers: &Path) -> PathBuf {
        peers.join(self.name).join(self.command[0])
    }

    /// The command that runs it with a policy, such as `cache_aware`, at two ports: for clients, and for metrics.
    pub(super) fn command(&self, policy: &str, ports: [u16; 2], engines: &[SocketAddr], peers: &Path) -> Command {
        let [port, metrics_port] = ports.map(|port| port.to_string());
        let mut command = Command::new(self.program(peers));
        command.args(&self.command[1..]).args(["--policy", policy]);
        command.arg("--worker-urls").args(engines.iter().map(|engine| format!("http://{engine}")));
        command.args(["--host", "127.0.0.1", "--port", &port]);
        command.args(["--prometheus-host", "127.0.0.1", "--prometheus-port", &metrics_port]);
        // It looks for a tokenizer on the network otherwise.
        command.env("HF_HUB_OFFLINE", "1");
        command
    }
}

/// Checks that the programs of other routers are there.
pub(super) fn ensure_installed(programs: impl IntoIterator<Item = PathBuf>) -> anyhow::Result<()> {
    let missing: Vec<_> = programs.into_iter().filter(|path| !path.exists()).collect();
    ensure!(
        missing.is_empty(),
        "not installed: {missing:?}; `make peers` installs other routers, for --peers target/peers"
    );
    Ok(())
}
