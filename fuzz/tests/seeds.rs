//! Checks that `fuzz/seeds` has the current output of the encoders, and that every target has seeds.
//!
//! After a change of a format: `WRITE_FUZZ_SEEDS=1 cargo test -p weft-fuzz`.
#![expect(clippy::disallowed_methods, reason = "one switch, for use after a change of a format")]

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use weft_events::{Batch, EngineEvent};

fn fuzz() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).to_owned()
}

#[test]
fn seed_files_match_the_encoders() {
    for seed in weft_fuzz::seeds::all() {
        let file = fuzz().join("seeds").join(seed.target).join(seed.name);
        if std::env::var("WRITE_FUZZ_SEEDS").is_ok() {
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(&file, &seed.bytes).unwrap();
        }
        let committed = fs::read(&file).unwrap_or_default();
        assert!(committed == seed.bytes, "{}: WRITE_FUZZ_SEEDS=1 cargo test -p weft-fuzz writes it", file.display());
    }
}

#[test]
fn every_target_has_seeds_and_every_seed_a_target() {
    let targets = fs::read_dir(fuzz().join("src/targets")).unwrap();
    let targets: BTreeSet<String> =
        targets.map(|target| target.unwrap().path().file_stem().unwrap().to_str().unwrap().to_owned()).collect();
    let seeded: BTreeSet<String> = weft_fuzz::seeds::all().iter().map(|seed| seed.target.to_owned()).collect();
    assert_eq!(targets, seeded);
}

#[test]
fn the_decoder_knows_all_events_of_the_seeds() {
    let seed = weft_fuzz::seeds::all().into_iter().find(|seed| seed.target == "kv_events").unwrap();
    let mut rest = seed.bytes.as_slice();
    while let Some((length, after)) = rest.split_first_chunk() {
        let (batch, after) = after.split_at(usize::from(u16::from_le_bytes(*length)));
        let events = Batch::decode(batch).unwrap().events;
        assert!(events.len() == 1 && !matches!(events[0], EngineEvent::Unknown(_)), "{events:?}");
        rest = after;
    }
}

#[test]
fn every_target_passes_its_seeds() {
    for seed in weft_fuzz::seeds::all() {
        assert!(weft_fuzz::targets::run(seed.target, &seed.bytes), "{} ignores its seed {}", seed.target, seed.name);
    }
}
