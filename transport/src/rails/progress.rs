//! A fetch that goes on over another path where the last one ended. Blocks are answered in order, so what is left is
//! always the end of the request.

use tokio::sync::oneshot;
use weft_transport_proto::BlockRefusal;
use weft_types::Checksum;

use crate::BlockSink;

/// The sink of a whole fetch, and how far that has got.
pub(super) struct Progress {
    pub(super) sink: Box<dyn BlockSink>,
    /// Blocks that are complete or refused.
    pub(super) answered: usize,
    pub(super) complete: usize,
}

/// The sink of one attempt. It gives the [`Progress`] back when it is dropped, which a carrier does only once no device
/// writes into it any more.
pub(super) struct Attempt {
    /// Number in the whole request of its first block.
    first: usize,
    /// `None` only in `drop`.
    lent: Option<(Progress, oneshot::Sender<Progress>)>,
}

impl Progress {
    pub(super) fn attempt(self) -> (Attempt, oneshot::Receiver<Self>) {
        let (back, returned) = oneshot::channel();
        (Attempt { first: self.answered, lent: Some((self, back)) }, returned)
    }
}

impl Attempt {
    fn progress(&mut self) -> &mut Progress {
        &mut self.lent.as_mut().expect("it is given back only in `drop`").0
    }

    /// Records that a block is answered, and returns its number in the whole request.
    fn answer(&mut self, index: usize) -> usize {
        let index = self.first + index;
        self.progress().answered = index + 1;
        index
    }
}

impl BlockSink for Attempt {
    fn chunk(&mut self, index: usize, offset: u64, bytes: &[u8]) {
        let index = self.first + index;
        self.progress().sink.chunk(index, offset, bytes);
    }

    fn complete(&mut self, index: usize, checksum: Checksum) {
        let index = self.answer(index);
        self.progress().complete += 1;
        self.progress().sink.complete(index, checksum);
    }

    fn refused(&mut self, index: usize, refusal: BlockRefusal) {
        let index = self.answer(index);
        self.progress().sink.refused(index, refusal);
    }

    fn memory(&mut self, index: usize) -> Option<&mut [u8]> {
        let index = self.first + index;
        self.progress().sink.memory(index)
    }

    fn written(&mut self, bytes: u64) {
        self.progress().sink.written(bytes);
    }
}

impl Drop for Attempt {
    fn drop(&mut self) {
        if let Some((progress, back)) = self.lent.take() {
            // If the whole fetch was cancelled, its sink is dropped here.
            drop(back.send(progress));
        }
    }
}
