//! Checks from outside whether a process has bound a UDP socket. Nobody would answer a packet that is sent earlier, and
//! waiting for the answer would add to the measured time.

use std::fs;
use std::net::{IpAddr, SocketAddr};

use anyhow::Context;

/// Whether a process has bound this address.
pub(crate) fn listens(addr: SocketAddr) -> anyhow::Result<bool> {
    let path = "/proc/net/udp";
    let table = fs::read_to_string(path).with_context(|| format!("cannot read {path}"))?;
    Ok(lists(&table, addr))
}

/// The kernel's table has one line per socket. The second word is its address, in the processor's byte order, and its
/// port.
fn lists(table: &str, addr: SocketAddr) -> bool {
    let IpAddr::V4(ip) = addr.ip() else { return false };
    let word =
        if cfg!(target_endian = "big") { u32::from_be_bytes(ip.octets()) } else { u32::from_le_bytes(ip.octets()) };
    let wanted = format!("{word:08X}:{:04X}", addr.port());
    table.lines().any(|line| line.split_whitespace().nth(1) == Some(&wanted))
}

#[cfg(test)]
mod tests {
    use std::net::UdpSocket;

    use super::*;

    #[test]
    fn only_the_address_of_a_bound_socket_is_seen() {
        let socket = UdpSocket::bind("127.0.77.2:0").unwrap();
        let addr = socket.local_addr().unwrap();
        assert!(listens(addr).unwrap());
        assert!(!listens(SocketAddr::from(([127, 0, 77, 3], addr.port()))).unwrap());
    }
}
