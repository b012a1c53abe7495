//! Dynamo's frontend, which tokenises prompts as our exact mode does. It talks to engines in its own protocol, so its
//! engines are Dynamo's too: simulated, in another process.

use std::fs;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

/// Its Python interpreter, in the folder of all peers.
pub(super) fn program(peers: &Path) -> PathBuf {
    peers.join("dynamo/bin/python")
}

/// Commands for the engines and for the frontend at `addr`. They find each other through files in `home`, which must be
/// new: otherwise the frontend finds engines that are gone.
pub(super) fn commands(
    addr: SocketAddr,
    engines: usize,
    home: &Path,
    model: &Path,
    peers: &Path,
) -> io::Result<[Command; 2]> {
    fs::create_dir_all(home)?;
    let python = |module: &str| {
        let mut command = Command::new(program(peers));
        command.args(["-m", module]).env("HOME", home).env("DYN_FILE_KV", home.join("found"));
        command.env("DYN_DISCOVERY_BACKEND", "file").env("DYN_LOG", "warn");
        for host in ["DYN_TCP_RPC_HOST", "DYN_TCP_RESPONSE_STREAM_HOST", "DYN_EVENT_PLANE_HOST"] {
            command.env(host, "127.0.0.1");
        }
        command
    };
    let mut simulated = python("dynamo.mocker");
    simulated.arg("--model-path").arg(model).args(["--model-name", "bench", "--num-workers", &engines.to_string()]);
    // The engines answer at once. Without the size of a token, they would need more packages to determine it.
    simulated.args(["--speedup-ratio", "1000000", "--kv-bytes-per-token", "1"]);
    let mut frontend = python("dynamo.frontend");
    frontend.args(["--http-host", "127.0.0.1", "--http-port", &addr.port().to_string()]);
    // As our router does here, it routes by tokens and by what it sent where, and tokenises with the same library.
    frontend.args(["--router-mode", "kv", "--no-router-kv-events"]);
    frontend.args(["--tokenizer", "fastokens", "--no-tokenizer-fallback"]);
    Ok([simulated, frontend])
}

/// Whether the frontend has found its engines. It accepts connections earlier.
pub(super) fn has_engines(addr: SocketAddr) -> io::Result<bool> {
    let mut socket = TcpStream::connect(addr)?;
    socket.set_read_timeout(Some(Duration::from_secs(1)))?;
    socket.write_all(b"GET /v1/models HTTP/1.0\r\n\r\n")?;
    let mut answer = String::new();
    socket.read_to_string(&mut answer)?;
    Ok(answer.contains(r#""bench""#))
}
