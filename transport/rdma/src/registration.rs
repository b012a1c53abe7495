//! Memory that one port may write to for our own reads, and that peers with its key may read.

use std::any::Any;
use std::ops::Range;
use std::ptr::with_exposed_provenance_mut;
use std::sync::Arc;

use crate::messages::Location;
use crate::port::Port;
use crate::verbs::values::{ACCESS_LOCAL_WRITE, ACCESS_RELAXED_ORDERING, ACCESS_REMOTE_READ};
use crate::verbs::{Mr, created};

/// A memory region. Its pages are pinned until it is dropped.
#[derive(Debug)]
pub(crate) struct Registration {
    mr: *mut Mr,
    addresses: Range<usize>,
    port: Arc<Port>,
    _owner: Arc<dyn Any + Send + Sync>,
}

// SAFETY: the region's keys never change, and it may be deregistered from any thread.
unsafe impl Send for Registration {}
// SAFETY: as above.
unsafe impl Sync for Registration {}

impl Registration {
    /// Registers memory, which blocks until all its pages are pinned.
    ///
    /// # Safety
    /// The addresses are writable memory for as long as `owner` lives.
    pub(crate) unsafe fn new(
        port: &Arc<Port>,
        addresses: Range<usize>,
        owner: Arc<dyn Any + Send + Sync>,
    ) -> Result<Self, String> {
        // Relaxed ordering is much faster on some processors. It is safe here: nothing is read before its completion.
        let access = ACCESS_LOCAL_WRITE | ACCESS_REMOTE_READ | ACCESS_RELAXED_ORDERING;
        let domain = &port.domain;
        let start = with_exposed_provenance_mut(addresses.start);
        // SAFETY: the domain is alive, and the caller vouches for the memory.
        let mr =
            unsafe { (domain.verbs.reg_mr_iova2)(domain.pd, start, addresses.len(), addresses.start as u64, access) };
        Ok(Self { mr: created("register memory", mr)?, addresses, port: Arc::clone(port), _owner: owner })
    }

    /// Some pages to read from and into, by which a probe proves a path: two packets of the largest size.
    pub(crate) fn for_probes(port: &Arc<Port>) -> Result<Self, String> {
        let mut bytes = vec![0_u8; 8 << 10];
        let start = bytes.as_mut_ptr().expose_provenance();
        // SAFETY: the vector's bytes stay where they are, and nothing else uses them.
        unsafe { Self::new(port, start..start + bytes.len(), Arc::new(bytes)) }
    }

    pub(crate) fn addresses(&self) -> &Range<usize> {
        &self.addresses
    }

    /// The key with which its own port writes to it.
    pub(crate) fn local_key(&self) -> u32 {
        // SAFETY: the region is registered.
        unsafe { (*self.mr).lkey }
    }

    /// What a peer needs to read at one of its addresses.
    pub(crate) fn location(&self, address: usize) -> Location {
        // SAFETY: the region is registered.
        Location { address: address as u64, key: unsafe { (*self.mr).rkey } }
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        // SAFETY: the region is registered. Reads that still use it fail.
        unsafe { (self.port.domain.verbs.dereg_mr)(self.mr) };
    }
}
