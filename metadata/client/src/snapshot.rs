//! A second view, which is filled from the snapshot of a watch until it replaces the current one.

use std::collections::BTreeSet;
use std::panic::resume_unwind;

use tokio::task::spawn_blocking;
use weft_index::Builder;
use weft_metadata_proto::v1::BlockList;
use weft_types::Roster;

use crate::view::{Fault, View};

/// Most blocks whose table is built on the follower's own thread, which takes a few milliseconds.
const FEW_BLOCKS: usize = 1 << 16;

/// A snapshot that is being received.
pub(crate) struct Snapshot {
    /// Its log index.
    pub(crate) index: u64,
    pub(crate) view: View,
    /// Has the blocks until the last one has come, or the budget is reached. Then they are in the view.
    builder: Option<Builder>,
    /// Whether everything was received.
    is_complete: bool,
}

impl Snapshot {
    /// Begins with the roster. `budget` and `models` are those of [`View::begin`].
    pub(crate) fn begin(
        index: u64,
        roster: Roster,
        budget: Option<usize>,
        models: Option<&BTreeSet<String>>,
    ) -> Result<Self, Fault> {
        let builder = Some(budget.map_or_else(Builder::default, Builder::with_budget));
        Ok(Self { index, view: View::begin(roster, budget, models)?, builder, is_complete: false })
    }

    /// A view that is complete already.
    pub(crate) fn of(index: u64, view: View) -> Self {
        Self { index, view, builder: None, is_complete: true }
    }

    /// Adds a piece of the blocks.
    pub(crate) async fn fill(&mut self, blocks: &BlockList) -> Result<(), Fault> {
        for run in blocks.runs() {
            if let Some(unknown) = run.holders.iter().find(|holder| !self.view.roster.holders.contains_key(holder)) {
                return Err(Fault::UnknownHolder(*unknown));
            }
            match &mut self.builder {
                Some(builder) if builder.has_room_for(run.keys.len()) => builder.run(&run.holders, &run.keys),
                _ => {
                    self.build().await?;
                    self.view.index.load(&run.holders, &run.keys);
                }
            }
        }
        Ok(())
    }

    /// Completes the view, after the last piece.
    pub(crate) async fn end(&mut self) -> Result<(), Fault> {
        self.build().await?;
        self.is_complete = true;
        Ok(())
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.is_complete
    }

    async fn build(&mut self) -> Result<(), Fault> {
        let Some(builder) = self.builder.take() else { return Ok(()) };
        self.view.index = match builder.blocks() {
            ..=FEW_BLOCKS => builder.finish()?,
            _ => match spawn_blocking(|| builder.finish()).await {
                Ok(index) => index?,
                Err(error) if error.is_panic() => resume_unwind(error.into_panic()),
                // The runtime is shutting down, and drops this task too.
                Err(_) => std::future::pending().await,
            },
        };
        Ok(())
    }
}
