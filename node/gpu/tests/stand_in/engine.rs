//! An engine of a few layers and pages on the stand-in, and the arena of a node that it is attached to.

use std::sync::Arc;
use std::thread;

use weft_attach::{Geometry, Region, SlotIndex, SlotReader};
use weft_gpu::{Cache, Copier, DeviceBuffer, Event, Gpu, GpuError, Layer, Pages, Refused, Row, Stream};
use weft_gpu_driver::control::{Alive, Control};

pub(crate) const LAYERS: usize = 3;
pub(crate) const PAGES: u32 = 16;
pub(crate) const PAGE_BYTES: usize = 1000;
/// There are gaps between pages.
pub(crate) const STRIDE: usize = 1024;
pub(crate) const RATIO: usize = 2;
pub(crate) const ROW_BYTES: usize = LAYERS * RATIO * PAGE_BYTES;

/// An engine: its cache, its stream, and what its kernels would write.
pub(crate) struct Engine {
    pub(crate) gpu: Gpu,
    pub(crate) layers: Vec<DeviceBuffer>,
    pub(crate) stream: Stream,
    pub(crate) output: DeviceBuffer,
}

impl Engine {
    pub(crate) fn new() -> Result<Self, GpuError> {
        let gpu = Gpu::open(0)?;
        let layer = |_| DeviceBuffer::new(&gpu, PAGES as usize * STRIDE);
        let layers = (0..LAYERS).map(layer).collect::<Result<_, _>>()?;
        let stream = Stream::new(&gpu)?;
        let output = DeviceBuffer::new(&gpu, PAGE_BYTES)?;
        Ok(Self { gpu, layers, stream, output })
    }

    pub(crate) fn cache(&self) -> Result<Cache, GpuError> {
        let layers: Vec<_> = self.layers.iter().map(|layer| Layer { address: layer.address() }).collect();
        let pages = Pages { count: PAGES, bytes: PAGE_BYTES, stride: STRIDE as u64 };
        Cache::new(&self.gpu, &layers, pages, RATIO)
    }

    pub(crate) fn copier(&self) -> Result<Copier, GpuError> {
        Copier::new(self.cache()?)
    }

    /// The current content of a page, regardless of pending work.
    pub(crate) fn page(&self, layer: usize, page: u32) -> Result<Vec<u8>, Refused> {
        let mut bytes = vec![0; PAGE_BYTES];
        self.layers[layer].read(page as usize * STRIDE, &mut bytes)?;
        Ok(bytes)
    }

    /// Queues a kernel that writes a page.
    pub(crate) fn compute(&self, layer: usize, page: u32, value: u8) -> Result<(), Refused> {
        self.layers[layer].fill(page as usize * STRIDE, PAGE_BYTES, value, &self.stream)
    }

    /// Runs a kernel that reads a page, after all queued work. Returns what it has read.
    pub(crate) fn attend(&self, layer: usize, page: u32) -> Result<Vec<u8>, Refused> {
        self.output.take(0, &self.layers[layer], page as usize * STRIDE, PAGE_BYTES, &self.stream)?;
        self.stream.synchronize()?;
        let mut bytes = vec![0; PAGE_BYTES];
        self.output.read(0, &mut bytes)?;
        Ok(bytes)
    }

    /// An event after all work that the engine has queued.
    pub(crate) fn ready(&self) -> Result<Event, Refused> {
        let event = Event::new(&self.gpu)?;
        event.record_on(&self.stream)?;
        Ok(event)
    }
}

/// The byte that fills a page of a block in one layer.
pub(crate) fn value(block: usize, layer: usize, at: usize) -> u8 {
    u8::try_from(block * 50 + layer * 10 + at + 1).unwrap()
}

/// The bytes of a block.
pub(crate) fn block(number: usize) -> Vec<u8> {
    let page = |at: usize| vec![value(number, at / RATIO, at % RATIO); PAGE_BYTES];
    (0..LAYERS * RATIO).flat_map(page).collect()
}

pub(crate) fn row(pages: [u32; RATIO]) -> Row {
    Row::new(0, &pages)
}

/// A region as its node has it, and as an engine maps it.
pub(crate) fn arena() -> (Arc<Region>, Arc<Region>) {
    arena_of(Geometry::fit(ROW_BYTES as u64, 4 << 20).unwrap(), u32::MAX)
}

/// A region of which the node has populated the first slots.
pub(crate) fn arena_of(geometry: Geometry, populated: u32) -> (Arc<Region>, Arc<Region>) {
    let node = Region::create("test", geometry).unwrap();
    node.populate(SlotIndex(0), populated.min(geometry.slots)).unwrap();
    let writable = node.writable().unwrap().try_clone_to_owned().unwrap();
    let engine = Region::open(node.geometry(), &writable, &node.readable().unwrap()).unwrap();
    (node, engine)
}

/// Stores blocks in the first slots of an arena, and borrows them for reading.
pub(crate) fn stored(node: &Arc<Region>, engine: &Arc<Region>, blocks: usize) -> Vec<SlotReader> {
    let slot = |number: usize| SlotIndex(u32::try_from(number).unwrap());
    for number in 0..blocks {
        node.write(slot(number)).unwrap().write_at(0, &block(number)).unwrap();
    }
    (0..blocks).map(|number| engine.read(slot(number)).unwrap()).collect()
}

/// Waits until nothing of the driver is in use. Regions are unregistered by a thread of their own.
///
/// # Panics
/// If something is left that no thread ends.
pub(crate) fn await_end(control: &Control) {
    while control.alive().registrations > 0 || control.alive().contexts > 0 {
        thread::yield_now();
    }
    let left = control.alive();
    assert_eq!(left, Alive { batches: left.batches, ..Alive::default() });
}
