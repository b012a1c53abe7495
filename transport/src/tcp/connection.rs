//! One end of a TLS connection over TCP, after its handshake.
//!
//! Each end copies a block once: the sender from its arena into the records that it encrypts, the receiver from the records
//! that it has decrypted into its arena. Where the kernel has TLS, it does the direction in which blocks go.

use std::io::{self, IoSlice};
use std::iter;

use bytes::Bytes;
use rustls::ExtractedSecrets;
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;
use weft_transport_proto::record::PLAINTEXT_BYTES_MAX;
use weft_transport_proto::{Frame, ProtocolError};

use super::error::TcpError;
use super::handshake::{Greeted, Wire};
use super::kernel;
use super::records::{Opener, Sealer};
use crate::metrics::Direction;
use crate::server::BlockWriter;

/// Bytes that are encrypted before they are written. They fit the processor's cache together with their plaintext.
const WRITE_BYTES: usize = 128 << 10;
/// AMD's Zen 3 and 4 copy at a twentieth of their speed if the destination's offset in its page is up to 63 bytes
/// larger than the source's (<https://sourceware.org/bugzilla/show_bug.cgi?id=30994>). Blocks begin at a page boundary,
/// and so may the buffer of a record, into which rustls copies behind a header of five bytes. To avoid this, the first
/// record has only half a page, which shifts all later ones.
const FIRST_RECORD_BYTES: usize = 2 << 10;
/// Records that one key of AES-GCM may encrypt (RFC 8446, section 5.5).
pub(super) const RECORDS_MAX: u64 = 1 << 24;

/// One end of a connection.
pub(super) struct TcpConnection {
    wire: Wire,
    /// `None`, here and below: the kernel does it.
    sealer: Option<Sealer>,
    opener: Option<Opener>,
    /// What is written next, and its length.
    outgoing: Vec<Bytes>,
    outgoing_bytes: usize,
    /// At least as many as the records that were sent.
    records: u64,
}

/// Called with each piece of plaintext.
type Take<'a> = &'a mut (dyn FnMut(&[u8]) -> Result<(), ProtocolError> + Send);

impl TcpConnection {
    /// `by_kernel`: the direction that the kernel should take over, if it can.
    pub(super) fn new(greeted: Greeted, by_kernel: Option<Direction>) -> Result<Self, TcpError> {
        let Greeted { wire, suite, secrets: ExtractedSecrets { tx, rx }, .. } = greeted;
        let encrypts = by_kernel == Some(Direction::Out) && kernel::encrypts(&wire.tcp, &tx);
        let decrypts = by_kernel == Some(Direction::In) && wire.incoming.is_empty() && kernel::decrypts(&wire.tcp, &rx);
        if encrypts || decrypts {
            wire.metrics.by_kernel();
        }
        let records = tx.0;
        let sealer = (!encrypts).then(|| Sealer::new(suite, tx)).transpose()?;
        let opener = (!decrypts).then(|| Opener::new(suite, rx)).transpose()?;
        Ok(Self { wire, sealer, opener, outgoing: Vec::new(), outgoing_bytes: 0, records })
    }

    /// The same connection, whose readiness the current runtime watches from now on.
    pub(super) fn moved_here(mut self) -> io::Result<Self> {
        self.wire.tcp = TcpStream::from_std(self.wire.tcp.into_std()?)?;
        Ok(self)
    }

    /// Reads the header of the next frame.
    pub(super) async fn frame(&mut self) -> Result<Frame, TcpError> {
        let header = self.exactly(Frame::LEN).await?;
        Ok(Frame::decode(header.as_slice().try_into().expect("as many were asked for"))?)
    }

    /// Reads exactly `len` bytes.
    pub(super) async fn exactly(&mut self, len: usize) -> Result<Vec<u8>, TcpError> {
        let mut read = std::mem::take(&mut self.wire.plain);
        while read.len() < len {
            let take = &mut |bytes: &[u8]| {
                read.extend_from_slice(bytes);
                Ok(())
            };
            self.receive(take).await?;
        }
        self.wire.plain = read.split_off(len);
        Ok(read)
    }

    /// Waits for data, and passes the plaintext to `take`.
    pub(super) async fn receive(&mut self, take: Take<'_>) -> Result<(), TcpError> {
        let Wire { tcp, incoming, plain, metrics } = &mut self.wire;
        if !plain.is_empty() {
            return Ok(take(&std::mem::take(plain))?);
        }
        let Some(opener) = &mut self.opener else {
            let read = incoming.fill_decrypted(tcp).await?;
            metrics.received(read);
            take(incoming.whole())?;
            incoming.consume(read);
            return Ok(());
        };
        metrics.received(incoming.fill(tcp).await?);
        while let Some((length, plain)) = opener.open(incoming.whole())? {
            take(plain)?;
            incoming.consume(length);
        }
        Ok(())
    }

    /// Whether an idle connection is still usable: the peer has neither sent anything nor closed it.
    pub(super) fn is_quiet(&self) -> bool {
        let Wire { tcp, incoming, plain, .. } = &self.wire;
        let quiet = |error: io::Error| error.kind() == io::ErrorKind::WouldBlock;
        plain.is_empty() && incoming.is_empty() && tcp.try_read(&mut [0]).is_err_and(quiet)
    }

    /// Encrypts `bytes`, and writes them in pieces of at least [`WRITE_BYTES`]. [`Self::flush`] writes the rest.
    pub(super) async fn write(&mut self, bytes: Bytes) -> Result<(), TcpError> {
        self.records += (bytes.len() / PLAINTEXT_BYTES_MAX + 2) as u64;
        if self.records > RECORDS_MAX {
            return Err(TcpError::Closed);
        }
        if self.sealer.is_none() {
            return self.queue(bytes).await;
        }
        let (first, rest) = bytes.split_at(bytes.len().min(FIRST_RECORD_BYTES));
        for plain in iter::once(first).chain(rest.chunks(PLAINTEXT_BYTES_MAX)) {
            let record = self.sealer.as_mut().expect("checked above").seal(plain)?;
            self.queue(record.into()).await?;
        }
        Ok(())
    }

    /// Writes all that is queued.
    pub(super) async fn flush(&mut self) -> Result<(), TcpError> {
        let mut slices: Vec<_> = self.outgoing.iter().map(|bytes| IoSlice::new(bytes)).collect();
        let mut left = &mut slices[..];
        IoSlice::advance_slices(&mut left, 0);
        while !left.is_empty() {
            let written = self.wire.tcp.write_vectored(left).await?;
            IoSlice::advance_slices(&mut left, written);
            // The kernel ends a record with each call.
            self.records += u64::from(self.sealer.is_none());
        }
        self.outgoing.clear();
        self.wire.metrics.sent(std::mem::take(&mut self.outgoing_bytes));
        Ok(())
    }

    async fn queue(&mut self, bytes: Bytes) -> Result<(), TcpError> {
        self.outgoing_bytes += bytes.len();
        self.outgoing.push(bytes);
        if self.outgoing_bytes >= WRITE_BYTES { self.flush().await } else { Ok(()) }
    }
}

impl BlockWriter for TcpConnection {
    /// Linux adapts the buffer to the link.
    const BUFFER_BYTES: u64 = 0;

    async fn send(&mut self, bytes: Bytes) -> bool {
        self.write(bytes).await.is_ok()
    }

    async fn flush(&mut self) -> bool {
        TcpConnection::flush(self).await.is_ok()
    }

    /// A peer that waits for an answer sends nothing, so if the socket becomes readable, the peer has closed it.
    async fn gone(&mut self) {
        let _ = self.wire.tcp.peek(&mut [0]).await;
    }
}
