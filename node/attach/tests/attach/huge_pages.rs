//! A region on reserved huge pages. The test has a file, and thus a process, of its own, since other regions would take
//! the pages.

use std::{fs, io};

use weft_attach::{Geometry, Region, SlotIndex};
use weft_types::Checksum;

/// Number of huge pages that the test reserves, of 2 MiB each.
const PAGES: u32 = 16;

/// Where the kernel reports its huge pages, and takes requests for them.
const FOLDER: &str = "/sys/kernel/mm/hugepages/hugepages-2048kB";

#[test]
fn memory_and_its_journal_fit_on_as_many_huge_pages_as_were_given() {
    let pages = match Reserved::new() {
        Ok(pages) => pages,
        Err(why) => return weft_service::testing::skipped(why),
    };
    let contract = Checksum::from_u64(1);
    let memory = u64::from(PAGES) << 21;
    let geometry = Geometry::within(1 << 20, memory).unwrap();
    let region = Region::create("weft-test", geometry).unwrap();
    if !region.is_huge() && pages.are_in_use().unwrap() {
        return weft_service::testing::skipped("another process took some of the huge pages");
    }
    assert!(region.is_huge());
    drop(region.journal(contract).unwrap());
    region.populate(SlotIndex(0), geometry.slots).unwrap();

    // What an engine writes, the next daemon reads.
    let writable = region.writable().unwrap().try_clone_to_owned().unwrap();
    let engine = Region::open(geometry, &writable, &region.readable().unwrap()).unwrap();
    engine.write(SlotIndex(0)).unwrap().fill(7);
    drop((engine, region));
    let (region, journal) = Region::adopt(&writable, geometry, contract).unwrap();
    assert!(region.is_huge() && region.read(SlotIndex(0)).unwrap().iter().all(|byte| *byte == 7));
    drop((region, journal, writable));

    // If no huge page is left for the journal, the region is not created on huge pages either.
    let region = Region::create("weft-test", Geometry::fit(1 << 20, memory).unwrap()).unwrap();
    assert!(!region.is_huge() && region.journal(contract).is_ok());
}

/// Huge pages that the kernel has set aside for this test, and gets back.
struct Reserved;

impl Reserved {
    fn new() -> io::Result<Self> {
        if number("nr_hugepages")? > 0 || number("nr_overcommit_hugepages")? > 0 {
            return Err(io::Error::other("this host has a use for its huge pages"));
        }
        // Only root may write this.
        fs::write(format!("{FOLDER}/nr_hugepages"), PAGES.to_string())?;
        let pages = Self;
        match number("nr_hugepages")? {
            PAGES => Ok(pages),
            fewer => Err(io::Error::other(format!("the kernel has memory for {fewer} huge pages of {PAGES}"))),
        }
    }

    fn are_in_use(&self) -> io::Result<bool> {
        Ok(number("free_hugepages")? < PAGES || number("resv_hugepages")? > 0)
    }
}

impl Drop for Reserved {
    fn drop(&mut self) {
        if let Err(error) = fs::write(format!("{FOLDER}/nr_hugepages"), "0") {
            eprintln!("{PAGES} huge pages stay reserved: {error}");
        }
    }
}

fn number(name: &str) -> io::Result<u32> {
    fs::read_to_string(format!("{FOLDER}/{name}"))?.trim().parse().map_err(io::Error::other)
}
