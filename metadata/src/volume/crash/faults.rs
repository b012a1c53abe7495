//! Faults that a device may cause in a volume at rest, one at a time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use parking_lot::Mutex;
use rand::RngExt;
use rand::seq::IndexedRandom;

use super::super::SECTOR_BYTES;
use super::{Content, CrashFile, CrashVolume, Names, Power};

/// Kinds of faults.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Fault {
    /// One bit of a file is flipped.
    BitFlip,
    /// A few bits near each other are flipped.
    BitFlips,
    /// A sector has random contents.
    Garbage,
    /// The last write of a sector was acknowledged but lost.
    LostWrite,
    /// The last write of a sector was done only partially.
    TornSector,
    /// The last write of a sector went to another sector, of any file.
    Misdirected,
    /// A sector cannot be read.
    Unreadable,
    /// The length of a file has changed.
    Length,
    /// One bit of a file name is flipped.
    Name,
    /// A file is missing.
    Removed,
    /// The names of two files are swapped.
    Swapped,
}

impl Fault {
    pub(crate) const ALL: [Self; 11] = [
        Self::BitFlip,
        Self::BitFlips,
        Self::Garbage,
        Self::LostWrite,
        Self::TornSector,
        Self::Misdirected,
        Self::Unreadable,
        Self::Length,
        Self::Name,
        Self::Removed,
        Self::Swapped,
    ];
}

/// Description of the damage that was done.
#[derive(Debug)]
pub(crate) struct Damage {
    /// The damaged file.
    pub(crate) file: String,
    /// Offset of the damage in the file, if it has one.
    pub(crate) offset: usize,
    /// Number of the write that was acknowledged but not done correctly.
    pub(crate) unwritten: Option<u64>,
}

impl CrashVolume {
    /// Number of writes so far.
    pub(crate) fn writes(&self) -> u64 {
        self.power.writes.load(Ordering::Relaxed)
    }

    /// Whether all data in files with this name prefix and all names are durable.
    pub(crate) fn is_settled(&self, prefix: &str) -> bool {
        let names = self.names.lock();
        let mut files = names.current.iter().filter(|(name, _)| name.starts_with(prefix));
        names.pending.is_empty() && files.all(|(_, file)| file.content.lock().dirty.is_empty())
    }

    /// A copy in which everything is durable.
    pub(crate) fn settled(&self) -> Self {
        let power = Arc::new(Power::default());
        let copy = |(name, file): (&String, &Arc<CrashFile>)| (name.clone(), file.settled(power.clone()));
        let files: BTreeMap<_, _> = self.names.lock().current.iter().map(copy).collect();
        Self { names: Mutex::new(Names::settled(files)), power }
    }

    /// A copy in which everything is durable, with one bit of one file flipped.
    pub(crate) fn with_bit_flipped(&self, name: &str, bit: usize) -> Self {
        let copy = self.settled();
        copy.change(name, |content| content.current[bit / 8] ^= 1 << (bit % 8));
        copy
    }

    /// Length of a file up to its last non-zero byte.
    pub(crate) fn written(&self, name: &str) -> usize {
        let names = self.names.lock();
        let content = names.current[name].content.lock();
        content.current.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1)
    }

    /// Flips a bit in place, which also affects open handles.
    pub(crate) fn flip_bit_here(&self, name: &str, bit: usize) {
        self.change(name, |content| content.current[bit / 8] ^= 1 << (bit % 8));
    }

    /// A copy in which everything is durable, with one random fault of this kind.
    pub(crate) fn with(&self, fault: Fault, random: &mut impl RngExt) -> (Self, Damage) {
        let copy = self.settled();
        let names: Vec<String> = copy.names.lock().current.keys().cloned().collect();
        let file = names.choose(random).expect("a log has files").clone();
        let damage = copy.damage(fault, file, &names, random);
        (copy, damage)
    }

    fn damage(&self, fault: Fault, file: String, names: &[String], random: &mut impl RngExt) -> Damage {
        let mut damage = Damage { file: file.clone(), offset: 0, unwritten: None };
        match fault {
            Fault::BitFlip | Fault::BitFlips => damage.offset = self.flip_bits(fault, &file, random),
            Fault::Garbage => {
                let sector = random.random_range(0..self.len(&file).div_ceil(SECTOR_BYTES));
                damage.offset = sector * SECTOR_BYTES;
                self.change(&file, |content| random.fill(content.sector(sector)));
            }
            Fault::LostWrite => drop(self.unwrite(&mut damage, random)),
            Fault::TornSector => {
                let (sector, kept) = self.unwrite(&mut damage, random);
                self.change(&file, |content| {
                    let done = random.random_range(1..kept.len());
                    content.sector(sector)[..done].copy_from_slice(&kept[..done]);
                });
            }
            Fault::Misdirected => {
                let (_, kept) = self.unwrite(&mut damage, random);
                self.misdirect(&kept, damage.unwritten, names, random);
            }
            Fault::Unreadable => {
                let sector = random.random_range(0..self.len(&file).div_ceil(SECTOR_BYTES));
                damage.offset = sector * SECTOR_BYTES;
                self.change(&file, |content| content.unreadable = Some(sector));
            }
            Fault::Length => self.change(&file, |content| {
                // Cut at the start of a record, or anywhere.
                let begins = content.current.windows(4).enumerate().filter(|(_, word)| word == b"WFL3");
                let begins: Vec<usize> = begins.map(|(at, _)| at).collect();
                let any = random.random_range(0..content.current.len() + 2 * SECTOR_BYTES);
                let len = begins.choose(random).copied().filter(|_| random.random_bool(0.5)).unwrap_or(any);
                content.current.resize(len, 0);
                damage.offset = len;
            }),
            Fault::Name | Fault::Removed | Fault::Swapped => self.rename_at_rest(fault, &file, names, random),
        }
        damage
    }

    /// Flips one bit, or a few near each other; returns the offset of the first.
    fn flip_bits(&self, fault: Fault, file: &str, random: &mut impl RngExt) -> usize {
        // Prefer the written part of the file.
        let len = self.len(file);
        let end = if random.random_bool(0.9) { self.written(file) } else { len };
        let first = random.random_range(0..end);
        let flips = if fault == Fault::BitFlip { 1 } else { random.random_range(2..5) };
        for flip in 0..flips {
            let at = if flip == 0 { first } else { (first + random.random_range(0..16)).min(len - 1) };
            self.flip_bit_here(file, at * 8 + random.random_range(0..8));
        }
        first
    }

    /// Copies the bytes of a write to a random sector of any file.
    fn misdirect(&self, bytes: &[u8], write: Option<u64>, names: &[String], random: &mut impl RngExt) {
        let other = names.choose(random).expect("a log has files");
        self.change(other, |content| {
            // Sectors that were written later would have overwritten the bytes.
            let later = |sector: &usize| content.before.get(sector).is_some_and(|(last, _)| Some(*last) >= write);
            let sectors = 0..content.current.len().div_ceil(SECTOR_BYTES);
            let earlier: Vec<usize> = sectors.filter(|sector| !later(sector)).collect();
            let Some(sector) = earlier.choose(random) else { return };
            let there = content.sector(*sector);
            let len = there.len().min(bytes.len());
            there[..len].copy_from_slice(&bytes[..len]);
        });
    }

    /// Reverts the last write of a random sector of the file. Returns the sector, and the contents that were written.
    fn unwrite(&self, damage: &mut Damage, random: &mut impl RngExt) -> (usize, Vec<u8>) {
        let mut taken = (0, Vec::new());
        self.change(&damage.file.clone(), |content| {
            // Prefer the latest writes.
            let mut written: Vec<_> = content.before.iter().map(|(sector, (write, _))| (*write, *sector)).collect();
            written.sort_unstable();
            let few = written.len().saturating_sub(4);
            let among = if random.random_bool(0.5) { &written[few..] } else { &written[..] };
            let (write, sector) = *among.choose(random).expect("every file was written to");
            let before = content.before[&sector].1.clone();
            let place = content.sector(sector);
            taken = (sector, place.to_vec());
            place.copy_from_slice(&before);
            damage.offset = sector * SECTOR_BYTES;
            damage.unwritten = Some(write);
        });
        taken
    }

    fn rename_at_rest(&self, fault: Fault, file: &str, names: &[String], random: &mut impl RngExt) {
        let mut held = self.names.lock();
        let found = held.current.remove(file).expect("it was chosen among them");
        match fault {
            Fault::Name => {
                let mut name = file.as_bytes().to_vec();
                let at = random.random_range(0..name.len());
                name[at] ^= 1 << random.random_range(0..7);
                held.current.insert(String::from_utf8_lossy(&name).into_owned(), found);
            }
            Fault::Swapped => {
                let other = names.choose(random).expect("a log has files");
                if let Some(there) = held.current.insert(other.clone(), found) {
                    held.current.insert(file.to_owned(), there);
                }
            }
            _ => {}
        }
        held.durable = held.current.clone();
    }

    fn len(&self, name: &str) -> usize {
        self.names.lock().current[name].content.lock().current.len()
    }

    fn change(&self, name: &str, change: impl FnOnce(&mut Content)) {
        let names = self.names.lock();
        let mut content = names.current[name].content.lock();
        change(&mut content);
        content.durable = content.current.clone();
    }
}

impl CrashFile {
    fn settled(&self, power: Arc<Power>) -> Arc<Self> {
        let content = self.content.lock();
        let current = content.current.clone();
        let before = content.before.clone();
        let content = Content { durable: current.clone(), current, before, ..Content::default() };
        Arc::new(Self { content: Mutex::new(content), power })
    }
}

impl Content {
    fn sector(&mut self, sector: usize) -> &mut [u8] {
        let end = ((sector + 1) * SECTOR_BYTES).min(self.current.len());
        &mut self.current[sector * SECTOR_BYTES..end]
    }

    /// Records the contents of sectors. Must be called before they are written.
    pub(super) fn note(&mut self, write: u64, sectors: std::ops::Range<usize>) {
        for sector in sectors {
            let before = self.sector(sector).to_vec();
            self.before.insert(sector, (write, before));
        }
    }
}
