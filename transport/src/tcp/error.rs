//! Why a connection over TCP failed.

use std::io;

use weft_transport_proto::{NoCommonVersion, ProtocolError};

/// Why a connection failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum TcpError {
    #[error(transparent)]
    Network(#[from] io::Error),
    #[error("it was closed")]
    Closed,
    #[error(transparent)]
    Tls(#[from] rustls::Error),
    #[error(transparent)]
    Protocol(#[from] ProtocolError),
    #[error(transparent)]
    Version(#[from] NoCommonVersion),
}
