//! The node's unix socket: its path, and who may connect.

use std::io;
use std::os::unix::fs::{DirBuilderExt, FileTypeExt, PermissionsExt};
use std::os::unix::net::SocketAddr;
use std::path::{Path, PathBuf};

use tokio::net::{UnixListener, UnixStream};

use crate::PeerProcess;

/// The users that may connect, by the ID that the kernel reports: the daemon's own, root, and those listed.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct SocketPolicy {
    /// IDs of further users. If there are any, the file mode lets every user connect, and this list decides.
    pub allow_uids: Vec<u32>,
    /// IDs of groups whose members may connect, in the same way.
    pub allow_gids: Vec<u32>,
}

/// Why the socket could not be opened.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ListenError {
    /// Another process serves the socket.
    #[error("{path} is in use by another process: stop it, or give this node another socket", path = .path.display())]
    InUse {
        /// Path of the socket.
        path: PathBuf,
    },
    /// The path exists, but is not a socket. It is left alone.
    #[error("{path} exists, and is not a socket: choose another path, or remove the file", path = .path.display())]
    NoSocket {
        /// The path.
        path: PathBuf,
    },
    /// The path is too long for a socket.
    #[error("{path} is too long for a socket: choose a path of at most 107 bytes", path = .path.display())]
    TooLong {
        /// The path.
        path: PathBuf,
    },
    /// A file system operation failed.
    #[error("cannot {operation} {path}: {source}", path = .path.display())]
    Io {
        /// What was attempted.
        operation: &'static str,
        /// The path.
        path: PathBuf,
        /// Error of the operation.
        #[source]
        source: io::Error,
    },
}

impl SocketPolicy {
    /// Whether this process may attach.
    #[must_use]
    pub fn admits(&self, peer: &PeerProcess) -> bool {
        let own = rustix::process::geteuid().as_raw();
        let is_member = peer.gids.iter().any(|gid| self.allow_gids.contains(gid));
        peer.uid == own || peer.uid == 0 || self.allow_uids.contains(&peer.uid) || is_member
    }

    fn modes(&self) -> (u32, u32) {
        if self.allow_uids.is_empty() && self.allow_gids.is_empty() { (0o700, 0o600) } else { (0o711, 0o666) }
    }
}

/// Checks that a socket can have this path.
///
/// # Errors
/// The path is too long.
pub fn check_path(path: &Path) -> Result<(), ListenError> {
    SocketAddr::from_pathname(path).map(drop).map_err(|_| ListenError::TooLong { path: path.to_owned() })
}

/// Binds the socket. Creates its directory if it is missing, and replaces the socket of a daemon that has ended.
/// Directory and socket are accessible to the daemon's user only, unless the policy lists further users.
///
/// # Errors
/// Another process serves the socket, the path is too long or not a socket, or a file system operation failed.
pub async fn listen(path: &Path, policy: &SocketPolicy) -> Result<UnixListener, ListenError> {
    check_path(path)?;
    let failed = |operation| move |source| ListenError::Io { operation, path: path.to_owned(), source };
    let (directory_mode, socket_mode) = policy.modes();
    if let Some(directory) = path.parent().filter(|directory| !directory.as_os_str().is_empty()) {
        let mut builder = std::fs::DirBuilder::new();
        builder.recursive(true).mode(directory_mode).create(directory).map_err(failed("make the directory of"))?;
    }
    match UnixStream::connect(path).await {
        Ok(_) => return Err(ListenError::InUse { path: path.to_owned() }),
        // A connection to a file that is not a socket is refused, too.
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
            let lies_there = std::fs::metadata(path).map_err(failed("look at"))?;
            if !lies_there.file_type().is_socket() {
                return Err(ListenError::NoSocket { path: path.to_owned() });
            }
            std::fs::remove_file(path).map_err(failed("replace the stale socket"))?;
        }
        Err(_) => {}
    }
    let listener = UnixListener::bind(path).map_err(failed("bind"))?;
    std::fs::set_permissions(path, PermissionsExt::from_mode(socket_mode)).map_err(failed("set the mode of"))?;
    Ok(listener)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;

    #[tokio::test]
    async fn a_stale_socket_is_replaced_and_a_live_one_is_not() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("run/node.sock");
        let policy = SocketPolicy::default();
        let listener = listen(&path, &policy).await.unwrap();
        let mode = |path: &Path| std::fs::metadata(path).unwrap().mode() & 0o777;
        assert_eq!((mode(path.parent().unwrap()), mode(&path)), (0o700, 0o600));
        assert!(matches!(listen(&path, &policy).await, Err(ListenError::InUse { .. })));
        drop(listener);
        // A process that another test spawns has our descriptors open until it calls `exec`.
        while let Err(error) = listen(&path, &policy).await {
            assert!(matches!(error, ListenError::InUse { .. }), "{error}");
            tokio::task::yield_now().await;
        }
    }

    #[tokio::test]
    async fn what_is_no_socket_is_left_alone() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("notes");
        std::fs::write(&path, "mine").unwrap();
        let error = listen(&path, &SocketPolicy::default()).await.unwrap_err();
        assert!(matches!(error, ListenError::NoSocket { .. }), "{error}");
        assert_eq!(std::fs::read(&path).unwrap(), b"mine");
    }

    #[tokio::test]
    async fn only_our_own_user_root_and_those_listed_are_admitted() {
        let (here, _there) = UnixStream::pair().unwrap();
        let mut peer = PeerProcess::of(&here).unwrap();
        assert!(SocketPolicy::default().admits(&peer));
        peer.uid = 4_000_000;
        assert!(!SocketPolicy::default().admits(&peer));
        assert!(SocketPolicy { allow_uids: vec![4_000_000], ..SocketPolicy::default() }.admits(&peer));
        let by_group = SocketPolicy { allow_gids: vec![4_000_001], ..SocketPolicy::default() };
        assert!(!by_group.admits(&peer));
        peer.gids.push(4_000_001);
        assert!(by_group.admits(&peer));
    }
}
