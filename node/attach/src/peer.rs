//! The process at the other end of the unix socket: who it is, and when it is gone.

use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};

use nix::libc;
use rustix::process::{Pid, PidfdFlags, pidfd_open};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::net::UnixStream;

/// The process that connected, as the kernel reports it (`SO_PEERCRED`).
#[derive(Debug)]
pub struct PeerProcess {
    /// ID of the user that it runs as.
    pub uid: u32,
    /// IDs of its groups: the primary one, and the supplementary ones.
    pub gids: Vec<u32>,
    /// Its process ID; `None` if it runs in a PID namespace that this process cannot see.
    pub pid: Option<i32>,
    pidfd: Option<OwnedFd>,
}

impl PeerProcess {
    /// Asks the kernel who connected.
    ///
    /// # Errors
    /// The kernel does not say.
    pub fn of(stream: &UnixStream) -> io::Result<Self> {
        let credentials = stream.peer_cred()?;
        let pid = credentials.pid().filter(|pid| *pid > 0);
        // For kernels before 6.5. Opened right away, while the connection and thus almost certainly the process exist:
        // later, the ID may belong to another process.
        let by_number = || pidfd_open(Pid::from_raw(pid?)?, PidfdFlags::NONBLOCK).ok();
        let mut gids = supplementary_groups(stream);
        gids.push(credentials.gid());
        Ok(Self { uid: credentials.uid(), gids, pid, pidfd: pidfd_of(stream).or_else(by_number) })
    }

    /// Resolves when the process has exited, with all its threads and so with all its DMA.
    ///
    /// # Errors
    /// The process cannot be watched from here.
    pub async fn exited(self) -> io::Result<()> {
        let pidfd = self.pidfd.ok_or(io::ErrorKind::Unsupported)?;
        // SAFETY: the descriptor is owned by the AsyncFd from here on, and stays open and the same until it is dropped.
        let pidfd = unsafe { AsyncFd::register_with_interest(pidfd, Interest::READABLE) }?;
        // A pidfd becomes readable when its process exits.
        pidfd.readable().await?.retain_ready();
        Ok(())
    }
}

/// The supplementary groups of the process that connected (`SO_PEERGROUPS`, Linux 4.13); none if the kernel does not say.
fn supplementary_groups(stream: &UnixStream) -> Vec<u32> {
    /// `NGROUPS_MAX` of Linux.
    const GROUPS_MAX: usize = 65_536;
    let mut gids = vec![0_u32; GROUPS_MAX];
    let mut bytes = size_of_val(gids.as_slice()) as libc::socklen_t;
    let into = gids.as_mut_ptr().cast();
    let socket = stream.as_raw_fd();
    // SAFETY: the kernel writes at most `bytes` bytes, for which there is room, and their number.
    let status = unsafe { libc::getsockopt(socket, libc::SOL_SOCKET, libc::SO_PEERGROUPS, into, &raw mut bytes) };
    let count = if status == 0 { bytes as usize / size_of::<u32>() } else { 0 };
    gids[..count].to_vec()
}

/// A descriptor of the process that connected, in whichever PID namespace it runs.
fn pidfd_of(stream: &UnixStream) -> Option<OwnedFd> {
    let mut pidfd: RawFd = -1;
    let mut bytes = size_of::<RawFd>() as libc::socklen_t;
    let into = (&raw mut pidfd).cast();
    let socket = stream.as_raw_fd();
    // SAFETY: the kernel writes one descriptor, for which there is room, and its length.
    let status = unsafe { libc::getsockopt(socket, libc::SOL_SOCKET, libc::SO_PEERPIDFD, into, &raw mut bytes) };
    if status != 0 {
        return None;
    }
    // SAFETY: the kernel has just opened it, for us alone.
    Some(unsafe { OwnedFd::from_raw_fd(pidfd) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_other_side_of_a_pair_is_this_process() {
        let (here, _there) = UnixStream::pair().unwrap();
        let peer = PeerProcess::of(&here).unwrap();
        assert_eq!(peer.uid, rustix::process::getuid().as_raw());
        assert_eq!(peer.pid, i32::try_from(std::process::id()).ok());
        assert!(peer.pidfd.is_some());
        let groups = rustix::process::getgroups().unwrap().into_iter().chain([rustix::process::getegid()]);
        assert_eq!(peer.gids, groups.map(|group| group.as_raw()).collect::<Vec<_>>());
    }

    #[tokio::test]
    async fn an_exit_is_seen() {
        let mut child = std::process::Command::new("cat").stdin(std::process::Stdio::piped()).spawn().unwrap();
        let pid = Pid::from_raw(i32::try_from(child.id()).unwrap()).unwrap();
        let pidfd = pidfd_open(pid, PidfdFlags::NONBLOCK).unwrap();
        let peer = PeerProcess { uid: 0, gids: Vec::new(), pid: Some(pid.as_raw_nonzero().get()), pidfd: Some(pidfd) };
        let exited = tokio::spawn(peer.exited());
        tokio::task::yield_now().await;
        assert!(!exited.is_finished());
        drop(child.stdin.take());
        exited.await.unwrap().unwrap();
        child.wait().unwrap();
    }
}
