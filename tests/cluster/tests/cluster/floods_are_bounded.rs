//! Clients that connect and never finish a request, or that send more than fits, cost a bounded amount of memory, and
//! do not affect others. `--nocapture` shows memory and processor time. The latter is only printed, not asserted.

use std::fs;
use std::io::{ErrorKind, Read, Write};
use std::net::{Shutdown, TcpStream, UdpSocket};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use serde_json::json;
use weft_cluster_tests::{Cluster, Running, await_that, post, subnet};

const MIB: u64 = 1 << 20;
/// Memory that the allocator and the runtime keep after a few hundred connections, and that a process still fills after
/// its start. Less than a flood of datagrams sends.
const SLACK: u64 = 48 * MIB;
/// Number of connections in a flood: more than a node's socket serves, and fewer than this process may open.
const FLOOD: usize = 400;
/// Connections that a node's socket serves at a time; the others wait in the backlog.
const SEATS: u64 = 256;

/// Private memory of a process, in bytes.
fn memory(pid: u32) -> u64 {
    let status = fs::read_to_string(format!("/proc/{pid}/status")).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).unwrap();
    line.trim().trim_end_matches(" kB").parse::<u64>().unwrap() * 1024
}

/// Processor time that a process has used, in hundredths of a second.
fn ticks(pid: u32) -> u64 {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).unwrap();
    let fields: Vec<&str> = stat.rsplit(')').next().unwrap().split_whitespace().collect();
    fields[11].parse::<u64>().unwrap() + fields[12].parse::<u64>().unwrap()
}

/// Runs a flood during which the process may hold `held` bytes, and checks that its memory grows by at most three times
/// as much and some slack. A buffer that grew by doubling leaves as much behind in the allocator as it holds, and there
/// are two copies while it grows.
fn bounded<T>(what: &str, pid: u32, held: u64, flood: impl FnOnce() -> T) -> T {
    let before = memory(pid);
    let worked = ticks(pid);
    let bound = 3 * held + SLACK;
    let kept = flood();
    let grown = memory(pid).saturating_sub(before);
    let ms = (ticks(pid) - worked) * 10;
    eprintln!("{what}: {:.1} MiB more of at most {}, {ms} ms of a core", grown as f64 / MIB as f64, bound / MIB);
    assert!(grown <= bound, "{what}: {grown} bytes more, at most {bound} expected");
    kept
}

/// Sends until the other side accepts no more, or `most` bytes are sent. Returns the number of bytes.
fn pour(mut into: impl Write, piece: &[u8], most: u64) -> u64 {
    let mut sent = 0;
    while sent < most {
        match into.write(piece) {
            Ok(0) => break,
            Ok(bytes) => sent += bytes as u64,
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            Err(_) => break,
        }
    }
    sent
}

fn answers(cluster: &Cluster) {
    let body = json!({ "model": "sim-8b", "prompt": [1, 2, 3], "max_tokens": 1 });
    let (status, answer) = post(&format!("{}/v1/completions", cluster.router()), &body).unwrap();
    assert_eq!(status, 200, "{answer}");
}

#[test]
fn router_socket_and_fabric_withstand_floods() {
    let cluster = Cluster::start(&[]).unwrap();
    answers(&cluster);
    let pids = cluster.pids().unwrap();
    let pid = |name: &str| pids.iter().find(|(running, _)| running == name).unwrap().1;
    let router = format!("{}.31:8080", cluster.subnet());
    let connect = || {
        let stream = TcpStream::connect(&router).unwrap();
        stream.set_write_timeout(Some(Duration::from_secs(2))).unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
        stream
    };

    // Heads that never end. A head may have at most 64 KiB; every second client sends more.
    let head = [b"POST /v1/completions HTTP/1.1\r\nx-filler: ".as_slice(), &[b'a'; 60 << 10]].concat();
    let slow = bounded("router, heads without end", pid("router-1"), FLOOD as u64 * 64 * 1024, || {
        let half = |number| {
            let stream = connect();
            pour(&stream, &head, head.len() as u64);
            pour(&stream, &[b'a'; 60 << 10], if number % 2 == 0 { 0 } else { MIB });
            stream
        };
        let slow: Vec<TcpStream> = (0..FLOOD).map(half).collect();
        answers(&cluster);
        slow
    });
    drop(slow);

    // Bodies that never end, one at a time. A body over 32 MiB is refused. The router reads and discards up to four
    // times as much, so that clients that send everything before they read receive the error.
    bounded("router, bodies without end", pid("router-1"), 2 * 32 * MIB, || {
        for _ in 0..8 {
            let mut stream = connect();
            let head = "POST /v1/completions HTTP/1.1\r\nhost: h\r\ncontent-type: application/json\r\ntransfer-encoding: chunked\r\n\r\n";
            stream.write_all(head.as_bytes()).unwrap();
            let chunk = [b"10000\r\n".as_slice(), &[b' '; 0x10000], b"\r\n"].concat();
            let sent = pour(&stream, &chunk, 256 * MIB);
            assert!(sent < 192 * MIB, "the router took {sent} bytes of one body");
            let mut answer = [0; 12];
            // The answer, unless data in flight has reset the connection.
            if stream.read_exact(&mut answer).is_ok() {
                assert_eq!(&answer, b"HTTP/1.1 413");
            }
        }
        answers(&cluster);
    });

    // Frames that never end at the socket of engines. A frame may have at most 1 MiB; every second client announces and
    // sends more.
    let socket = cluster.socket(1);
    let slow = bounded("node, frames without end", pid("node-1"), SEATS * MIB, || {
        let half = |number| {
            let stream = UnixStream::connect(&socket).ok()?;
            stream.set_write_timeout(Some(Duration::from_millis(50))).unwrap();
            let length = if number % 2 == 0 { MIB } else { 4 * MIB };
            pour(&stream, &[&(length as u32).to_le_bytes()[..], &[0; 8]].concat(), 12);
            pour(&stream, &[0x5a; 1 << 16], length - (1 << 16));
            Some(stream)
        };
        let slow: Vec<Option<UnixStream>> = (0..FLOOD).map(half).collect();
        answers(&cluster);
        slow
    });
    drop(slow);
    let mut stream = UnixStream::connect(&socket).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
    stream.write_all(&[0xff; 12]).unwrap();
    let mut rest = Vec::new();
    let closed = stream.read_to_end(&mut rest);
    assert!(closed.is_ok(), "a frame of 4 GiB is refused, and the connection closed: {closed:?}");

    // Datagrams that look like the beginning of a connection, from a client that does not exist.
    let mut initial = vec![0xc3, 0, 0, 0, 1, 8, 1, 2, 3, 4, 5, 6, 7, 8, 0, 0, 0x44, 0x90];
    initial.resize(1200, 0x5a);
    let sender = UdpSocket::bind(format!("{}.99:0", cluster.subnet())).unwrap();
    for (name, port) in [("metadata-1", "11:7400"), ("node-1", "21:7410"), ("router-1", "31:7420")] {
        let to = format!("{}.{port}", cluster.subnet());
        bounded(&format!("{name}, datagrams of nobody"), pid(name), 0, || {
            for number in 0..50_000_u32 {
                initial[6..10].copy_from_slice(&number.to_le_bytes());
                let _ = sender.send_to(&initial, &to);
            }
            answers(&cluster);
        });
    }
}

/// Starts a node without a cluster, with a Redis port.
fn lone(state: &Path, host: &str) -> Running {
    let config = format!(
        "name = \"lone\"\nfabric = \"{host}:7410\"\nbulk = \"{host}:7412\"\nadmin = \"{host}:7411\"\nhost_memory = \"64MiB\"\n\
         socket = \"{0}/s/engine.sock\"\nstate_dir = \"{0}\"\nresp = {{ listen = \"{host}:6379\", memory = \"32MiB\" }}\n",
        state.display()
    );
    Running::role("node", state, "lone", &config).unwrap()
}

fn pong(address: &str) -> Option<TcpStream> {
    let mut stream = TcpStream::connect(address).ok()?;
    stream.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
    stream.write_all(b"PING\r\n").ok()?;
    let mut answer = [0; 7];
    stream.read_exact(&mut answer).ok()?;
    (&answer == b"+PONG\r\n").then_some(stream)
}

#[test]
fn the_redis_port_withstands_floods() {
    let state = tempfile::tempdir().unwrap();
    let host = format!("{}.61", subnet());
    let node = lone(state.path(), &host);
    let redis = format!("{host}:6379");
    let mut early = await_that("the Redis port is open", || Ok(pong(&redis))).unwrap();

    // Commands that never end. Their arguments may have at most 1 MiB, plus a buffer for the one that is being read.
    // Every second client sends more.
    let argument = [b"$1000\r\n".as_slice(), &[b'a'; 1000], b"\r\n"].concat();
    let more = [b"$60000\r\n".as_slice(), &[b'a'; 60_000], b"\r\n"].concat();
    let slow = bounded("Redis port, commands without end", node.pid(), FLOOD as u64 * (MIB + 128 * 1024), || {
        let half = |number| {
            let stream = TcpStream::connect(&redis).ok()?;
            stream.set_write_timeout(Some(Duration::from_millis(50))).unwrap();
            pour(&stream, b"*1024\r\n", 7);
            pour(&stream, &argument, 900 * argument.len() as u64);
            pour(&stream, &more, if number % 2 == 0 { 0 } else { 60 * more.len() as u64 });
            Some(stream)
        };
        let slow: Vec<Option<TcpStream>> = (0..FLOOD).map(half).collect();
        // Earlier connections are still served.
        early.write_all(b"PING\r\n").unwrap();
        let mut answer = [0; 7];
        early.read_exact(&mut answer).unwrap();
        slow
    });
    drop(slow);

    // A value of 512 MiB for a store of 32 MiB. Whether it is read or refused, it must never be in memory.
    bounded("Redis port, a value that does not fit", node.pid(), 0, || {
        let stream = TcpStream::connect(&redis).unwrap();
        stream.set_write_timeout(Some(Duration::from_secs(2))).unwrap();
        pour(&stream, b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$536870912\r\n", 32);
        let sent = pour(&stream, &[0x5a; 1 << 16], 512 * MIB);
        eprintln!("{} MiB of it were read", sent / MIB);
        let _ = stream.shutdown(Shutdown::Both);
        await_that("the Redis port answers", || Ok(pong(&redis))).unwrap();
    });
}
