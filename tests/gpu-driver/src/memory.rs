//! Device memory, which is simulated in host memory, and registered host memory.

use std::collections::BTreeMap;
use std::fs;

use nix::libc;
use rustix::mm::{MapFlags, ProtFlags, mmap_anonymous, munmap};

use crate::calls::{Code, INVALID_VALUE};

/// Device addresses begin here. No process on x86-64 or aarch64 has memory there, so host code that touches one faults.
const DEVICE_BASE: u64 = 1 << 56;

const PAGE: usize = 4096;

/// Allocations begin at multiples of this.
const ALIGN: u64 = 2 << 20;

/// An allocation of device memory.
#[derive(Debug)]
pub(crate) struct Allocation {
    host: usize,
    pub(crate) bytes: usize,
    owned: bool,
}

/// Registered memory of the host.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Registration {
    pub(crate) base: usize,
    pub(crate) bytes: usize,
}

/// Where a copy reads or writes.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Place {
    Device { host: usize },
    Host { host: usize, registered: Option<Registration> },
}

/// All allocations and registrations.
#[derive(Debug, Default)]
pub(crate) struct Memory {
    pub(crate) allocations: BTreeMap<u64, Allocation>,
    next: u64,
    /// Memory of the host that the driver allocated.
    pub(crate) of_host: BTreeMap<usize, Allocation>,
    pub(crate) registrations: Vec<Registration>,
}

impl Allocation {
    pub(crate) fn new(bytes: usize) -> Self {
        let access = ProtFlags::READ | ProtFlags::WRITE;
        // SAFETY: a fresh mapping, known to this value alone.
        let host = unsafe { mmap_anonymous(std::ptr::null_mut(), bytes, access, MapFlags::PRIVATE).unwrap() };
        Self { host: host as usize, bytes, owned: true }
    }

    /// Memory of this process that counts as the device's.
    pub(crate) fn adopted(host: usize, bytes: usize) -> Self {
        Self { host, bytes, owned: false }
    }

    pub(crate) fn host(&self) -> usize {
        self.host
    }
}

impl Drop for Allocation {
    fn drop(&mut self) {
        if !self.owned {
            return;
        }
        // SAFETY: this value owns the mapping. No pending copy uses it, since freeing device memory runs all of them
        // first.
        unsafe { munmap(self.host as *mut _, self.bytes).unwrap() };
    }
}

impl Registration {
    pub(crate) fn overlaps(&self, base: usize, bytes: usize) -> bool {
        self.base < base + bytes && base < self.base + self.bytes
    }
}

impl Memory {
    /// Memory of the device that is allocated, or has an entry of 8 bytes for a registered page.
    pub(crate) fn taken_bytes(&self) -> usize {
        let allocated = self.allocations.values().filter(|one| one.owned).map(|one| one.bytes);
        allocated.chain(self.registrations.iter().map(|one| one.bytes / PAGE * 8)).sum()
    }

    /// Adds an allocation. Returns its device address.
    pub(crate) fn add(&mut self, allocation: Allocation) -> u64 {
        let address = DEVICE_BASE + self.next;
        self.next += (allocation.bytes as u64).next_multiple_of(ALIGN) + ALIGN;
        self.allocations.insert(address, allocation);
        address
    }

    pub(crate) fn remove(&mut self, address: u64) -> Option<Allocation> {
        self.allocations.remove(&address)
    }

    /// The allocation that contains an address, and where it begins.
    pub(crate) fn around(&self, address: u64) -> Option<(u64, &Allocation)> {
        let (start, allocation) = self.allocations.range(..=address).next_back()?;
        (address < start + allocation.bytes as u64).then_some((*start, allocation))
    }

    /// Resolves an address to device or host memory.
    pub(crate) fn place(&self, address: u64, bytes: usize) -> Result<Place, Code> {
        if address < DEVICE_BASE && self.around(address).is_none() {
            let host = usize::try_from(address).unwrap();
            let holds = |range: &&Registration| range.base <= host && host + bytes <= range.base + range.bytes;
            let registered = self.registrations.iter().find(holds).copied();
            // Like the real one: a copy must not reach over the edge of a registration.
            let edge = registered.is_none() && self.registrations.iter().any(|range| range.overlaps(host, bytes));
            return if edge { Err(INVALID_VALUE) } else { Ok(Place::Host { host, registered }) };
        }
        let (start, allocation) = self.around(address).ok_or(INVALID_VALUE)?;
        let offset = usize::try_from(address - start).unwrap();
        let inside = offset + bytes <= allocation.bytes;
        inside.then_some(Place::Device { host: allocation.host + offset }).ok_or(INVALID_VALUE)
    }
}

impl Place {
    pub(crate) fn host(self) -> usize {
        let (Self::Device { host } | Self::Host { host, .. }) = self;
        host
    }

    pub(crate) fn read(self, bytes: usize) -> Vec<u8> {
        // SAFETY: checked when the place was made; that host memory stays is what the caller of the driver promises.
        unsafe { std::slice::from_raw_parts(self.host() as *const u8, bytes) }.to_vec()
    }

    pub(crate) fn write(self, bytes: &[u8]) {
        // SAFETY: as for `read`; it is writable, or the copy would have been refused.
        unsafe { std::ptr::copy(bytes.as_ptr(), self.host() as *mut u8, bytes.len()) };
    }
}

/// Number of pages of a range that are not in memory.
pub(crate) fn missing_pages(base: usize, bytes: usize) -> usize {
    let first = base / PAGE * PAGE;
    let mut pages = vec![0_u8; (base + bytes - first).div_ceil(PAGE)];
    // SAFETY: the kernel checks the range, and the vector has a byte for each of its pages.
    let asked = unsafe { libc::mincore(first as *mut _, base + bytes - first, pages.as_mut_ptr()) };
    assert_eq!(asked, 0, "a mapped range");
    pages.iter().filter(|page| **page & 1 == 0).count()
}

/// Whether this process may write there: the driver cannot pin a read-only mapping as writable.
pub(crate) fn is_writable(base: usize, bytes: usize) -> bool {
    let maps = fs::read_to_string("/proc/self/maps").unwrap();
    let holds = |line: &str| {
        let (range, rest) = line.split_once(' ')?;
        let (start, end) = range.split_once('-')?;
        let start = usize::from_str_radix(start, 16).ok()?;
        let end = usize::from_str_radix(end, 16).ok()?;
        (start < base + bytes && base < end).then(|| rest.as_bytes()[1] == b'w')
    };
    maps.lines().filter_map(holds).all(|writable| writable)
}
