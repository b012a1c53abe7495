//! A node's answer for a report, and a query.

use weft_report::{Capacity, Excerpt, ExcerptResponse, Labels, Sampler, Tally, Use};
use weft_types::{BlockHash, codec};

use super::Seed;

pub(super) fn seeds() -> Vec<Seed> {
    let mut sampler = Sampler::new(4);
    for (ms, kind) in (0..).zip([Use::Missed, Use::Stored, Use::Found, Use::Late]) {
        sampler.note(ms, &[1, 2, 3].map(|number| BlockHash::from_bytes([number; 32])), |_| kind);
    }
    let mut sample = sampler.sample(4, &(0..1), 100);
    sample.capacity = Capacity { device_blocks: 1, memory_blocks: 2, memory_bytes: 4, drive_blocks: 2, drive_bytes: 4 };
    sample.block_tokens = 1;
    sample.tokens = 9;
    let tally = Tally { requests: 3, sources: [1; _], reasons: [1; _], ..Tally::default() };
    let excerpt = Excerpt { process: 1, uptime_seconds: 2, rows: vec![(Labels::default(), tally)] };
    vec![
        Seed {
            target: "report",
            name: "node",
            bytes: codec::encode(&ExcerptResponse { excerpt, samples: vec![sample] }),
        },
        Seed { target: "report", name: "query", bytes: b"since=2h&until=1h+5m&application=a%20b&price=2.5".into() },
    ]
}
