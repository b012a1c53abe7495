//! Tests of both sides of a fetch, connected in memory.

#![expect(clippy::unwrap_used, reason = "helpers of tests fail their test")]

use bytes::Bytes;
use proptest::prelude::*;
use weft_transport_proto::{
    BLOCK_BYTES_MAX, BlockRefusal, FETCH_BLOCKS_MAX, Fetch, FetchEvent, Frame, FrameType, PIECE_BYTES, ProtocolError,
    Refusal, RefusalCode, Serve, SourceError,
};
use weft_types::{BlockHash, Checksum};

const BLOCK_BYTES: u64 = 1000;

fn hash(number: u8) -> BlockHash {
    BlockHash::from_bytes([number; 32])
}

fn body(number: u8) -> Bytes {
    (0..BLOCK_BYTES).map(|i| (i as u8).wrapping_mul(number)).collect::<Vec<_>>().into()
}

fn data(index: u32, bytes: &[u8]) -> Vec<u8> {
    let mut frame = Frame::Data { index, len: bytes.len() as u64, checksum: Checksum::of(bytes) }.encode().to_vec();
    frame.extend_from_slice(bytes);
    frame
}

fn fetch(blocks: u8) -> Fetch {
    fetch_of(blocks, BLOCK_BYTES)
}

fn fetch_of(blocks: u8, block_bytes: u64) -> Fetch {
    Fetch::new(&(0..blocks).map(hash).collect::<Vec<_>>(), block_bytes).unwrap()
}

/// What the server sends for a request, given its source.
fn served(fetch: &mut Fetch, source: impl Fn(BlockHash) -> Result<(Bytes, Checksum), BlockRefusal>) -> Vec<u8> {
    served_compressed(fetch, false, source)
}

fn served_compressed(
    fetch: &mut Fetch,
    compresses: bool,
    source: impl Fn(BlockHash) -> Result<(Bytes, Checksum), BlockRefusal>,
) -> Vec<u8> {
    let request = fetch.poll_transmit().unwrap();
    let Ok(Frame::Fetch { blocks, block_bytes }) = Frame::decode(request[..Frame::LEN].try_into().unwrap()) else {
        panic!("a fetch begins with its frame");
    };
    let mut serve = Serve::new(blocks, block_bytes, request.slice(Frame::LEN..)).unwrap();
    serve.set_compresses(compresses);
    let mut sent = Vec::new();
    while let Some(block) = serve.poll_wanted() {
        let _ = serve.handle_block(source(block));
        while let Some(bytes) = serve.poll_transmit() {
            sent.extend_from_slice(&bytes);
        }
    }
    sent
}

/// Events of a fetch, with the chunks of each block joined.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Event {
    Block(u32, Vec<u8>),
    Declined(u32, BlockRefusal),
    Refused(Refusal),
    Done,
}

/// Feeds bytes to a fetch, and appends its events to `events`.
fn feed(
    fetch: &mut Fetch,
    mut bytes: &[u8],
    block: &mut Vec<u8>,
    events: &mut Vec<Event>,
) -> Result<(), ProtocolError> {
    while let Some(event) = fetch.next(&mut bytes)? {
        match event {
            FetchEvent::Chunk { offset, bytes, .. } => {
                assert_eq!(offset, block.len() as u64, "chunks follow each other");
                block.extend_from_slice(bytes);
            }
            FetchEvent::Complete { index, checksum } => {
                assert_eq!(Checksum::of(block), checksum);
                events.push(Event::Block(index, std::mem::take(block)));
            }
            FetchEvent::Declined { index, refusal } => {
                block.clear();
                events.push(Event::Declined(index, refusal));
            }
            FetchEvent::Refused(refusal) => events.push(Event::Refused(refusal)),
            FetchEvent::Done => events.push(Event::Done),
        }
    }
    Ok(())
}

/// Feeds all bytes at once, and returns the events.
fn events(fetch: &mut Fetch, bytes: &[u8]) -> Result<Vec<Event>, ProtocolError> {
    let mut events = Vec::new();
    feed(fetch, bytes, &mut Vec::new(), &mut events).map(|()| events)
}

fn held(block: BlockHash) -> Result<(Bytes, Checksum), BlockRefusal> {
    let bytes = body(block.as_bytes()[0]);
    let checksum = Checksum::of(&bytes);
    Ok((bytes, checksum))
}

fn complete(index: u32) -> Event {
    Event::Block(index, body(index as u8).to_vec())
}

proptest! {
    #[test]
    fn blocks_arrive_whole_however_the_wire_cuts_them(cuts in proptest::collection::vec(1usize..700, 1..50)) {
        let mut fetch = fetch(4);
        let mut wire = Bytes::from(served(&mut fetch, |block| if block == hash(2) { Err(BlockRefusal::Gone) } else { held(block) }));
        let (mut block, mut events) = (Vec::new(), Vec::new());
        for cut in cuts.into_iter().cycle() {
            if wire.is_empty() {
                break;
            }
            prop_assert!(!fetch.has_ended());
            feed(&mut fetch, &wire.split_to(cut.min(wire.len())), &mut block, &mut events).unwrap();
        }
        prop_assert!(fetch.has_ended());
        fetch.handle_end().unwrap();
        let declined = Event::Declined(2, BlockRefusal::Gone);
        prop_assert_eq!(events, [complete(0), complete(1), declined, complete(3), Event::Done]);
    }

    #[test]
    fn rubbish_never_panics(pieces: Vec<Vec<u8>>) {
        let mut fetch = fetch(2);
        for piece in pieces {
            if events(&mut fetch, &piece).is_err() {
                break;
            }
        }
        let _ = fetch.handle_end();
    }

    #[test]
    fn rubbish_behind_a_real_header_never_panics(kind in 0u16..13, rest: [u8; 30], tail: Vec<u8>) {
        let mut bytes = kind.to_le_bytes().to_vec();
        bytes.extend_from_slice(&rest);
        bytes.extend_from_slice(&tail);
        let _ = events(&mut fetch(2), &bytes);
    }

    #[test]
    fn a_frame_that_decodes_encodes_to_the_same_bytes(kind in 1u16..13, code in 0u16..8, number: u32, len: u64, value: u64) {
        let mut bytes = [0; Frame::LEN];
        bytes[0..2].copy_from_slice(&kind.to_le_bytes());
        bytes[2..4].copy_from_slice(&code.to_le_bytes());
        bytes[4..8].copy_from_slice(&number.to_le_bytes());
        bytes[8..16].copy_from_slice(&len.to_le_bytes());
        bytes[16..24].copy_from_slice(&value.to_le_bytes());
        if let Ok(frame) = Frame::decode(&bytes) {
            prop_assert_eq!(frame.encode(), bytes);
        }
    }
}

#[test]
fn a_checksum_that_does_not_agree_is_corrupt_and_the_next_block_still_comes() {
    let mut fetch = fetch(2);
    let wire = served(&mut fetch, |block| {
        let (bytes, checksum) = held(block)?;
        Ok((bytes, if block == hash(0) { Checksum::from_u64(checksum.get() ^ 1) } else { checksum }))
    });
    let corrupt = Event::Declined(0, BlockRefusal::Corrupt);
    assert_eq!(events(&mut fetch, &wire), Ok(vec![corrupt, complete(1), Event::Done]));
}

/// A block of bf16 ones, which shrinks.
fn ones(block_bytes: usize) -> Bytes {
    [0x80, 0x3f].into_iter().cycle().take(block_bytes).collect::<Vec<_>>().into()
}

/// A block that does not shrink.
fn random(block_bytes: usize) -> Bytes {
    let mut state = 1_u64;
    let bytes = std::iter::repeat_with(|| {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 56) as u8
    });
    bytes.take(block_bytes).collect::<Vec<_>>().into()
}

#[test]
fn compressed_blocks_arrive_as_they_were_however_the_wire_cuts_them() {
    for block_bytes in [1, 999, PIECE_BYTES, PIECE_BYTES + 1, 2 * PIECE_BYTES + 4711] {
        let blocks = [ones(block_bytes), random(block_bytes), ones(block_bytes)];
        let source = |block: BlockHash| {
            let bytes = blocks[usize::from(block.as_bytes()[0])].clone();
            let checksum = Checksum::of(&bytes);
            Ok((bytes, checksum))
        };
        for cut in [15, 4096, usize::MAX] {
            let mut fetch = fetch_of(3, block_bytes as u64);
            let wire = served_compressed(&mut fetch, true, source);
            assert!(block_bytes < 999 || wire.len() < 3 * block_bytes, "{} bytes for three blocks", wire.len());
            let mut block = Vec::new();
            let mut events = Vec::new();
            for part in wire.chunks(cut) {
                feed(&mut fetch, part, &mut block, &mut events).unwrap();
            }
            fetch.handle_end().unwrap();
            let complete = |index: u32| Event::Block(index, blocks[index as usize].to_vec());
            assert!(
                events == [complete(0), complete(1), complete(2), Event::Done],
                "{block_bytes} bytes, cut at {cut}"
            );
        }
    }
}

#[test]
fn damaged_pieces_are_corrupt_and_the_next_block_still_comes() {
    const LEN: usize = PIECE_BYTES + 1000;
    let bytes = ones(LEN);
    let checksum = Checksum::of(&bytes);
    let wire = served_compressed(&mut fetch_of(1, LEN as u64), true, |_| Ok((bytes.clone(), checksum)));
    let whole = &wire[..wire.len() - Frame::LEN];
    let piece_len = u64::from_le_bytes(whole[8..16].try_into().unwrap()) as usize;
    let (piece, rest) = whole[Frame::LEN..].split_at(piece_len);
    let with_piece = |piece: &[u8]| {
        let header = Frame::Packed { index: 0, len: piece.len() as u64, checksum };
        [&header.encode(), piece, rest, &data(1, &bytes), &Frame::Done.encode()].concat()
    };
    let outcome = |wire: &[u8]| events(&mut fetch_of(2, LEN as u64), wire).unwrap();
    assert!(
        outcome(&with_piece(piece))
            == [0, 1].map(|at| Event::Block(at, bytes.to_vec())).into_iter().chain([Event::Done]).collect::<Vec<_>>()
    );

    let mut flipped = piece.to_vec();
    flipped[piece_len / 2] ^= 1;
    let unknown = [&[99], &piece[1..]].concat();
    // All values are right, so the checksum is, too.
    let trailing = [piece, &[0]].concat();
    for damaged in [&flipped, &unknown, &trailing, &piece[..100].to_vec(), &Vec::new()] {
        let expected = [Event::Declined(0, BlockRefusal::Corrupt), Event::Block(1, bytes.to_vec()), Event::Done];
        assert!(outcome(&with_piece(damaged)) == expected, "a piece of {} bytes", damaged.len());
    }
}

#[test]
fn pieces_that_are_too_long_or_interrupted_are_refused() {
    const LEN: usize = PIECE_BYTES + 1000;
    let checksum = Checksum::from_u64(1);
    let header = |len| Frame::Packed { index: 0, len, checksum }.encode();
    let first = [&header(PIECE_BYTES as u64)[..], &random(PIECE_BYTES)].concat();
    let too_long = |len: u64, max: u64| ProtocolError::TooLong { what: "piece of a block", len, max };
    let interrupted = |got| ProtocolError::UnexpectedFrame { expected: "Packed", got };
    let lies = [
        (header(PIECE_BYTES as u64 + 1).to_vec(), too_long(PIECE_BYTES as u64 + 1, PIECE_BYTES as u64)),
        ([&first[..], &header(1001)].concat(), too_long(1001, 1000)),
        ([first.clone(), data(0, &random(LEN))].concat(), interrupted(FrameType::Data)),
        (
            [&first[..], &Frame::Decline { index: 0, refusal: BlockRefusal::Gone }.encode()].concat(),
            interrupted(FrameType::Decline),
        ),
        (
            [&first[..], &Frame::Packed { index: 1, len: 1, checksum }.encode()].concat(),
            ProtocolError::OutOfOrder { expected: 0, got: 1 },
        ),
    ];
    for (wire, error) in lies {
        assert_eq!(events(&mut fetch_of(2, LEN as u64), &wire), Err(error));
    }
    let mut session = fetch_of(2, LEN as u64);
    events(&mut session, &first).unwrap();
    assert_eq!(session.handle_end(), Err(ProtocolError::Truncated));
}

#[test]
fn protocol_violations_are_refused() {
    let lies: [(Vec<u8>, ProtocolError); 6] = [
        (data(1, &body(1)), ProtocolError::OutOfOrder { expected: 0, got: 1 }),
        (data(0, b"short"), ProtocolError::WrongLength { index: 0, expected: BLOCK_BYTES, got: 5 }),
        (Frame::Done.encode().into(), ProtocolError::EndedEarly { answered: 0, asked: 2 }),
        (
            Frame::Refuse { code: RefusalCode::Failed, len: 1 << 40 }.encode().into(),
            ProtocolError::TooLong { what: "refusal", len: 1 << 40, max: 1024 },
        ),
        (
            Frame::Accept.encode().into(),
            ProtocolError::UnexpectedFrame {
                expected: "Data, Packed, Decline, Done or Refuse",
                got: FrameType::Accept,
            },
        ),
        (
            [data(0, &body(0)), data(1, &body(1)), data(2, &body(2))].concat(),
            ProtocolError::OutOfOrder { expected: 2, got: 2 },
        ),
    ];
    for (wire, error) in lies {
        assert_eq!(events(&mut fetch(2), &wire), Err(error));
    }
}

#[test]
fn a_stream_that_ends_early_says_where() {
    let mut session = fetch(2);
    assert_eq!(events(&mut session, &data(0, &body(0))), Ok(vec![complete(0)]));
    assert_eq!(session.handle_end(), Err(ProtocolError::EndedEarly { answered: 1, asked: 2 }));
    assert_eq!(events(&mut session, &data(1, &body(1))[..500]), Ok(vec![]));
    assert_eq!(session.handle_end(), Err(ProtocolError::Truncated));
}

#[test]
fn bytes_behind_the_end_are_refused() {
    let mut session = fetch(1);
    let mut wire = served(&mut session, held);
    wire.push(0);
    assert_eq!(events(&mut session, &wire), Err(ProtocolError::Trailing(1)));
}

#[test]
fn a_refusal_ends_the_fetch() {
    let mut session = fetch(2);
    let mut wire = Frame::Refuse { code: RefusalCode::Overloaded, len: 9 }.encode().to_vec();
    wire.extend_from_slice(b"try later");
    let refusal = Refusal::new(RefusalCode::Overloaded, "try later");
    assert_eq!(events(&mut session, &wire), Ok(vec![Event::Refused(refusal)]));
    session.handle_end().unwrap();
}

#[test]
fn a_source_with_other_sizes_is_named_and_declined() {
    let mut session = fetch(1);
    let request = session.poll_transmit().unwrap();
    let mut serve = Serve::new(1, BLOCK_BYTES, request.slice(Frame::LEN..)).unwrap();
    let short = Bytes::from_static(b"short");
    let error = serve.handle_block(Ok((short.clone(), Checksum::of(&short))));
    assert_eq!(error, Err(SourceError { block: hash(0), expected: BLOCK_BYTES, got: 5 }));
    let sent: Vec<_> = std::iter::from_fn(|| serve.poll_transmit()).flatten().collect();
    assert_eq!(events(&mut session, &sent), Ok(vec![Event::Declined(0, BlockRefusal::WrongLayout), Event::Done]));
}

#[test]
fn requests_have_bounds_on_both_sides() {
    let error = |result: Result<Fetch, ProtocolError>| matches!(result, Err(ProtocolError::BadFetch { .. }));
    assert!(error(Fetch::new(&[], BLOCK_BYTES)));
    assert!(error(Fetch::new(&[hash(0)], 0)));
    assert!(error(Fetch::new(&[hash(0)], BLOCK_BYTES_MAX + 1)));
    assert!(error(Fetch::new(&vec![hash(0); FETCH_BLOCKS_MAX + 1], BLOCK_BYTES)));
    assert!(Fetch::new(&vec![hash(0); FETCH_BLOCKS_MAX], BLOCK_BYTES_MAX).is_ok());
    assert!(Serve::new(2, BLOCK_BYTES, Bytes::from(vec![0; 32])).is_err());
    assert!(Serve::new(1, 0, Bytes::from(vec![0; 32])).is_err());
}

#[test]
fn the_next_block_is_wanted_only_once_the_last_was_taken() {
    let mut serve = Serve::new(2, BLOCK_BYTES, Bytes::from([[0; 32], [1; 32]].concat())).unwrap();
    serve.handle_block(held(hash(0))).unwrap();
    assert_eq!(serve.poll_wanted(), None);
    let header = serve.poll_transmit().unwrap();
    let bytes = serve.poll_transmit().unwrap();
    assert_eq!((header.len(), bytes), (Frame::LEN, body(0)));
    assert_eq!(serve.poll_wanted(), Some(hash(1)));
}
