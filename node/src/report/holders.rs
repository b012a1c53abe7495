//! The holders of a node: its host tier, its disk tier, and the device of each engine that is attached.

use std::collections::BTreeMap;
use std::sync::Arc;

use weft_index::Level;
use weft_metadata_client::{AllowanceRequest, Census};
use weft_types::{EndpointId, HolderGrant, NodeId, Tier};

use super::Openings;
use super::contents::{Contents, DiskContents};
use super::held::Held;
use super::listing::Listing;
use super::outbox::Outbox;
use super::reporter::Attached;
use crate::arenas::Arenas;
use crate::disk::Disk;

/// Most reports that may wait when a page is added. The outbox of a busy holder is never empty.
const WAITING_MAX: usize = 8;

/// All holders of the node.
pub(super) struct Holders {
    pub(super) host: Holder,
    pub(super) disk: Option<DiskSide>,
    pub(super) endpoints: BTreeMap<EndpointId, Endpoint>,
}

/// A holder: the blocks that it has, and the reports about them.
pub(super) struct Holder {
    pub(super) tier: Tier,
    pub(super) listing: Listing,
    pub(super) outbox: Outbox,
    /// It has a new grant, and the leader has not heard of its blocks yet.
    pub(super) awaits_allowance: bool,
}

/// The holder of the disk tier.
pub(super) struct DiskSide {
    disk: Arc<Disk>,
    pub(super) holder: Holder,
    /// Grant that arrived while the tier was being opened. Its blocks are reported under it once they are known.
    waiting: Option<HolderGrant>,
}

pub(super) struct Endpoint {
    pub(super) attached: Attached,
    pub(super) device: Holder,
    /// Metadata refused it once, perhaps because it had declared this node dead. Joining again fixes that.
    pub(super) refused: bool,
}

impl Holders {
    /// All holders, in an order that is stable as long as no engine attaches or detaches.
    pub(super) fn all(&self) -> impl Iterator<Item = &Holder> {
        let own = std::iter::once(&self.host).chain(self.disk.iter().map(|side| &side.holder));
        own.chain(self.endpoints.values().map(|endpoint| &endpoint.device))
    }

    /// Like [`Holders::all`], mutably.
    pub(super) fn all_mut(&mut self) -> impl Iterator<Item = &mut Holder> {
        let own = std::iter::once(&mut self.host).chain(self.disk.iter_mut().map(|side| &mut side.holder));
        own.chain(self.endpoints.values_mut().map(|endpoint| &mut endpoint.device))
    }

    /// The blocks of all holders, counted.
    pub(super) fn counts(&self, node: &NodeId) -> AllowanceRequest {
        let of = |tier| {
            let holders = self.all().filter(|holder| holder.tier == tier);
            holders.map(|holder| holder.listing.census()).fold(Census::default(), Census::and)
        };
        AllowanceRequest { node: node.clone(), host: of(Tier::Host), disk: of(Tier::Disk), devices: of(Tier::Device) }
    }
}

impl Holder {
    pub(super) fn new(tier: Tier, contents: Arc<dyn Contents>) -> Self {
        Self { tier, listing: Listing::new(contents), outbox: Outbox::default(), awaits_allowance: false }
    }

    /// Starts over under a new grant. [`Holder::relist`] reports the blocks.
    pub(super) fn start(&mut self, grant: HolderGrant) {
        self.listing.restart();
        let blocks = self.listing.census().landmarks(Level::ALL);
        tracing::info!(holder = %grant.key, number = %grant.holder, generation = %grant.generation, blocks, "listed");
        self.outbox.start(grant, []);
        self.awaits_allowance = true;
    }

    /// Moves the next page of a relisting into the outbox, once that is nearly empty. Returns `true` if there were too many
    /// changes, and a resync begins.
    pub(super) fn relist(&mut self) -> bool {
        if !self.listing.is_relisting() || self.outbox.is_stale() || self.outbox.waiting() > WAITING_MAX {
            return false;
        }
        if self.listing.has_begun() {
            self.outbox.ask_comparison();
        }
        let Some(page) = self.listing.page() else {
            self.outbox.break_off();
            return true;
        };
        self.outbox.note_all(page);
        false
    }

    /// Moves the changes into the outbox. Returns `true` if there were too many, and a resync begins.
    pub(super) fn collect(&mut self) -> bool {
        match self.listing.take_changes() {
            Some(changes) => self.outbox.note(changes),
            None => {
                self.outbox.break_off();
                true
            }
        }
    }
}

impl DiskSide {
    pub(super) fn new(disk: Arc<Disk>, arenas: Arc<Arenas>, openings: Arc<Openings>) -> Self {
        let contents = DiskContents::new(Arc::clone(&disk), arenas, openings);
        Self { holder: Holder::new(Tier::Disk, Arc::new(contents)), disk, waiting: None }
    }

    /// Whether a new grant is needed.
    pub(super) fn is_stale(&self) -> bool {
        self.holder.outbox.is_stale() && self.waiting.is_none()
    }

    /// Replaces the previous grant.
    pub(super) fn grant(&mut self, grant: Option<HolderGrant>) {
        self.holder.outbox.make_stale();
        self.waiting = grant;
        self.begin();
    }

    /// Reports all blocks on disk, once the tier is open and they are known.
    pub(super) fn begin(&mut self) {
        if self.disk.stats().is_some()
            && let Some(grant) = self.waiting.take()
        {
            self.holder.start(grant);
        }
    }
}

impl Endpoint {
    pub(super) fn new(attached: Attached) -> Self {
        let device = Holder::new(Tier::Device, attached.device.clone());
        Self { attached, device, refused: false }
    }

    /// Has the engine registered again if its weights have changed, so that routers look for its blocks by their new
    /// revision.
    pub(super) fn follow_weights(&mut self) {
        let Attached { key, spec, .. } = &mut self.attached;
        // Fails if the session has ended.
        if key.has_changed().unwrap_or(false) {
            spec.revise(&key.borrow_and_update().revision);
            self.device.outbox.make_stale();
        }
    }
}
