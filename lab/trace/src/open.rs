//! Turns the bytes of a file into text: unpacked, in UTF-8, with lines that end in LF.

use std::io::{self, BufRead, BufReader, Cursor, Read};
use std::process::{Child, ChildStdout, Command, Stdio};

/// Longest record: twice the longest body that a router takes by default.
pub(crate) const BYTES_MAX: usize = 64 << 20;
/// Bytes that are read at once, and that show the encoding.
const BUFFER_BYTES: usize = 64 << 10;
/// Largest window of a compressed trace, as a power of two: 128 MiB, which `zstd --long=27` needs.
const ZSTD_WINDOW_LOG_MAX: u32 = 27;
const ZSTD_MAGIC: &[u8] = b"\x28\xb5\x2f\xfd";
/// First bytes of formats that a program of this name unpacks. No other part of weft reads them.
const PROGRAMS: [(&[u8], &str); 3] = [(b"\x1f\x8b", "gzip"), (b"\xfd7zXZ\0", "xz"), (b"BZh9", "bzip2")];
/// Formats that are not read: a mark, where it is, and the advice.
const OTHERS: [(&[u8], usize, &str); 5] = [
    (b"PAR1", 0, "it is Parquet: export it as JSONL or CSV"),
    (b"PK\x03\x04", 0, "it is a zip archive or an Excel workbook: unpack it, or save it as CSV"),
    (b"\xd0\xcf\x11\xe0", 0, "it is an Excel workbook: save it as CSV"),
    (b"SQLite format", 0, "it is a database of SQLite: export the table as CSV"),
    (b"ustar", 257, "it is a tar archive: unpack it"),
];

/// The text in a file or pipe.
pub(crate) fn text(bytes: Box<dyn Read + Send>) -> io::Result<Box<dyn BufRead>> {
    let (head, bytes) = peek(bytes, BUFFER_BYTES)?;
    let bytes: Box<dyn Read> = if head.starts_with(ZSTD_MAGIC) {
        let mut decoder = zstd::Decoder::new(bytes)?;
        decoder.window_log_max(ZSTD_WINDOW_LOG_MAX)?;
        Box::new(decoder)
    } else if let Some((_, program)) = PROGRAMS.iter().find(|(magic, _)| head.starts_with(magic)) {
        Box::new(Unpacker::new(program, bytes)?)
    } else {
        Box::new(bytes)
    };
    let (head, bytes) = peek(bytes, BUFFER_BYTES)?;
    if let Some((.., advice)) = OTHERS.iter().find(|(mark, at, _)| head.get(*at..at + mark.len()) == Some(mark)) {
        return Err(io::Error::new(io::ErrorKind::InvalidData, *advice));
    }
    let mut bytes = BufReader::with_capacity(BUFFER_BYTES, bytes);
    let utf_16 = |bytes, unit| Box::new(BufReader::new(Utf16 { bytes, unit, text: Cursor::default() }));
    let mut text: Box<dyn BufRead> = match head[..] {
        [0xff, 0xfe, ..] => utf_16(bytes, u16::from_le_bytes as fn([u8; 2]) -> u16),
        [0xfe, 0xff, ..] => utf_16(bytes, u16::from_be_bytes),
        _ if head.contains(&b'\r') && !head.contains(&b'\n') => Box::new(BufReader::new(CarriageReturns(bytes))),
        _ => {
            bytes.fill_buf()?;
            Box::new(bytes)
        }
    };
    let mark = "\u{feff}".as_bytes();
    if text.fill_buf()?.starts_with(mark) {
        text.consume(mark.len());
    }
    Ok(text)
}

/// The first bytes, and all bytes including these.
pub(crate) fn peek<R: Read>(mut bytes: R, most: usize) -> io::Result<(Vec<u8>, impl Read + use<R>)> {
    let mut head = Vec::new();
    bytes.by_ref().take(most as u64).read_to_end(&mut head)?;
    Ok((head.clone(), Cursor::new(head).chain(bytes)))
}

/// Appends a line, up to a byte over [`BYTES_MAX`], and skips the rest of it. `false` at the end.
pub(crate) fn append_line(text: &mut dyn BufRead, line: &mut Vec<u8>) -> io::Result<bool> {
    let room = (BYTES_MAX + 1).saturating_sub(line.len());
    let read = text.take(room as u64).read_until(b'\n', line)?;
    if line.len() > BYTES_MAX && !line.ends_with(b"\n") {
        text.skip_until(b'\n')?;
    }
    Ok(read > 0)
}

/// Text whose lines end with CR alone, as Excel for the Mac has saved tables.
struct CarriageReturns<R>(R);

impl<R: Read> Read for CarriageReturns<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let read = self.0.read(into)?;
        for byte in into[..read].iter_mut().filter(|byte| **byte == b'\r') {
            *byte = b'\n';
        }
        Ok(read)
    }
}

/// What spreadsheets save as Unicode text, and what PowerShell redirects to files.
struct Utf16<R> {
    bytes: R,
    unit: fn([u8; 2]) -> u16,
    text: Cursor<Vec<u8>>,
}

impl<R: Read> Read for Utf16<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        if self.text.fill_buf()?.is_empty() {
            let mut bytes = Vec::new();
            self.bytes.by_ref().take(BUFFER_BYTES as u64).read_to_end(&mut bytes)?;
            let is_half = bytes.last_chunk().is_some_and(|last| (0xd800..0xdc00).contains(&(self.unit)(*last)));
            self.bytes.by_ref().take(2 * u64::from(is_half)).read_to_end(&mut bytes)?;
            let units: Vec<u16> = bytes.as_chunks().0.iter().copied().map(self.unit).collect();
            self.text = Cursor::new(String::from_utf16_lossy(&units).into_bytes());
        }
        self.text.read(into)
    }
}

/// What a program unpacks.
struct Unpacker {
    program: &'static str,
    child: Child,
    text: ChildStdout,
}

impl Unpacker {
    fn new(program: &'static str, mut packed: impl Read + Send + 'static) -> io::Result<Self> {
        let mut command = Command::new(program);
        command.arg("-dc").stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut child = command.spawn().map_err(|error| {
            io::Error::new(error.kind(), format!("cannot run {program} to unpack it ({error}): unpack it first"))
        })?;
        let mut input = child.stdin.take().expect("it is piped");
        // If this fails, the program finds its input incomplete.
        std::thread::spawn(move || io::copy(&mut packed, &mut input));
        let text = child.stdout.take().expect("it is piped");
        Ok(Self { program, child, text })
    }
}

impl Read for Unpacker {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let read = self.text.read(into)?;
        if read == 0 && !into.is_empty() && !self.child.wait()?.success() {
            let reason = format!("its {} data is damaged or incomplete", self.program);
            return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
        }
        Ok(read)
    }
}

impl Drop for Unpacker {
    fn drop(&mut self) {
        // It ended already, unless the trace was not read to its end.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
