//! Opens a trace file, plain or compressed.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek};
use std::path::Path;
use std::process::{Child, ChildStdout, Command, Stdio};

/// Largest window of a compressed trace, as a power of two: 128 MiB, which `zstd --long=27` needs.
const ZSTD_WINDOW_LOG_MAX: u32 = 27;
pub(super) const ZSTD_MAGIC: [u8; 4] = [0x28, 0xb5, 0x2f, 0xfd];
const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];
/// Written by some editors at the beginning of a file.
const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";
/// The same in two encodings that spreadsheets call Unicode.
const UTF_16: [&[u8]; 2] = [b"\xff\xfe", b"\xfe\xff"];

/// Opens a file for reading its text, without a byte order mark.
pub(super) fn open(path: &Path) -> io::Result<Box<dyn BufRead>> {
    let mut file = BufReader::new(File::open(path)?);
    let begin = file.fill_buf()?;
    let mut text: Box<dyn BufRead> = if begin.starts_with(&ZSTD_MAGIC) {
        let mut decoder = zstd::Decoder::with_buffer(file)?;
        decoder.window_log_max(ZSTD_WINDOW_LOG_MAX)?;
        Box::new(BufReader::new(decoder))
    } else if begin.starts_with(&GZIP_MAGIC) {
        let mut file = file.into_inner();
        file.rewind()?;
        Box::new(BufReader::new(Gunzip::new(file)?))
    } else {
        Box::new(file)
    };
    let begin = text.fill_buf()?;
    if UTF_16.iter().any(|mark| begin.starts_with(mark)) {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "its text is UTF-16: save it as UTF-8"));
    }
    if begin.starts_with(BYTE_ORDER_MARK) {
        text.consume(BYTE_ORDER_MARK.len());
    }
    Ok(text)
}

/// What `gzip` unpacks. Every Linux has this program, and no other part of weft reads its format.
struct Gunzip {
    child: Child,
    text: ChildStdout,
}

impl Gunzip {
    fn new(file: File) -> io::Result<Self> {
        let mut gzip = Command::new("gzip");
        gzip.arg("-dc").stdin(file).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut child = gzip.spawn().map_err(|error| {
            io::Error::new(error.kind(), format!("cannot run gzip to unpack it ({error}): unpack it first"))
        })?;
        let text = child.stdout.take().expect("it is piped");
        Ok(Self { child, text })
    }
}

impl Read for Gunzip {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let read = self.text.read(into)?;
        if read == 0 && !into.is_empty() && !self.child.wait()?.success() {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "its gzip data is damaged or incomplete"));
        }
        Ok(read)
    }
}

impl Drop for Gunzip {
    fn drop(&mut self) {
        // It ended already, unless the trace was not read to its end.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
