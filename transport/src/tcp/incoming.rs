//! Bytes that have come over a TCP connection, and are not decrypted yet.

use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;

use super::error::TcpError;
use super::records::RECORD_BYTES_MAX;

/// The bytes between `start` and `end`.
pub(super) struct Incoming {
    bytes: Vec<u8>,
    start: usize,
    end: usize,
}

impl Incoming {
    /// `read_bytes`: most bytes that are read at once.
    pub(super) fn new(read_bytes: usize) -> Self {
        Self { bytes: vec![0; read_bytes.max(2 * RECORD_BYTES_MAX)], start: 0, end: 0 }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.start == self.end
    }

    pub(super) fn whole(&mut self) -> &mut [u8] {
        &mut self.bytes[self.start..self.end]
    }

    /// Drops so many leading bytes.
    pub(super) fn consume(&mut self, bytes: usize) {
        self.start += bytes;
    }

    /// Waits for more bytes, and returns how many came.
    pub(super) async fn fill(&mut self, tcp: &mut TcpStream) -> Result<usize, TcpError> {
        let read = tcp.read(self.room()).await?;
        self.filled(read)
    }

    /// The same if the kernel decrypts. It returns whole records only, so a short read does not show that nothing is left,
    /// as tokio's `read` assumes.
    pub(super) async fn fill_decrypted(&mut self, tcp: &TcpStream) -> Result<usize, TcpError> {
        loop {
            tcp.readable().await?;
            match tcp.try_read(self.room()) {
                Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => {}
                read => return self.filled(read?),
            }
        }
    }

    /// Free space for at least one record: no more than the beginning of a record is left over from earlier reads.
    fn room(&mut self) -> &mut [u8] {
        self.bytes.copy_within(self.start..self.end, 0);
        self.end -= self.start;
        self.start = 0;
        &mut self.bytes[self.end..]
    }

    fn filled(&mut self, read: usize) -> Result<usize, TcpError> {
        self.end += read;
        if read > 0 { Ok(read) } else { Err(TcpError::Closed) }
    }
}
