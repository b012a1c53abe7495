//! The initial inputs of `make fuzz`: a few valid ones for each target, made by the encoders themselves. Without them,
//! a fuzzer finds a checksum or the length of a name within minutes, but never a whole message.
//!
//! The files are in `fuzz/seeds`. A test compares them with this crate's output, so that changes of a format are
//! noticed.

mod blocks;
mod conversations;
mod log;
mod report;
mod socket;
mod text;
mod wire;

/// An input for a fuzz target.
#[derive(Debug)]
pub struct Seed {
    /// Name of the target in `fuzz/src/targets`.
    pub target: &'static str,
    /// Name of the seed's file.
    pub name: &'static str,
    /// The input.
    pub bytes: Vec<u8>,
}

/// All seeds.
#[must_use]
pub fn all() -> Vec<Seed> {
    [
        blocks::seeds(),
        conversations::seeds(),
        log::seeds(),
        report::seeds(),
        socket::seeds(),
        text::seeds(),
        wire::seeds(),
    ]
    .into_iter()
    .flatten()
    .collect()
}

/// Joins pieces, each with a length of two bytes in front.
fn pieces(pieces: &[Vec<u8>]) -> Vec<u8> {
    let framed = pieces.iter().flat_map(|piece| {
        let length = u16::try_from(piece.len()).expect("seeds are small");
        [&length.to_le_bytes(), piece.as_slice()].concat()
    });
    framed.collect()
}
