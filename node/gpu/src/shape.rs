//! Maps the bytes of a slot to bytes of an engine's KV cache. This is plain arithmetic: it needs no device, and serves
//! caches in host memory, too.
//!
//! A slot has a layout: runs of pages, layer by layer, and then zeros. Bytes that are contiguous both in the slot and
//! in the cache are one piece.

use std::ops::Range;

/// Maximum number of runs in a slot: several times as many as any model has layers.
const RUNS_MAX: usize = 4096;

/// Pages of one layer that are side by side in a slot.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Run {
    /// Address of the layer's page 0.
    pub address: u64,
    /// Bytes of a page. They are contiguous.
    pub page_bytes: usize,
    /// Bytes from the start of one page to the next.
    pub page_stride: u64,
    /// Which of a [`Row`]'s pages they are.
    pub columns: Range<usize>,
}

/// The pages of the cache that belong to a slot.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Row {
    /// Number of the slot's layout.
    pub layout: usize,
    /// The engine's numbers of the pages. Those that are `None`, or missing at the end, are not copied.
    pub pages: Vec<Option<u32>>,
}

/// The layouts of an engine's slots.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Shape {
    layouts: Vec<Vec<Run>>,
    pages: u32,
    row_bytes: usize,
    columns: usize,
}

/// One copy.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Piece {
    /// Address in the cache.
    pub address: u64,
    /// Offset in the slot.
    pub offset: usize,
    /// Its length.
    pub bytes: usize,
}

/// Why a cache, or a row for it, is invalid.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CacheError {
    /// The sizes do not describe a cache.
    #[error(
        "{pages} pages, for slots of {row_bytes} bytes: not a cache. Pages must not be empty, overlap, or exceed a slot"
    )]
    Sizes {
        /// Number of pages.
        pages: u32,
        /// Bytes of a slot.
        row_bytes: usize,
    },
    /// A layer is not in the device's memory.
    #[error("layer {layer} at {address:#x}, {bytes} bytes, is not in the device's memory")]
    Memory {
        /// Number of the layer.
        layer: usize,
        /// Its address.
        address: u64,
        /// Its length in bytes.
        bytes: u64,
    },
    /// The row has more pages than a slot, or a layout or pages that the cache does not have.
    #[error("{row:?}: expected at most {columns} of {pages} pages, and one of {layouts} layouts")]
    Row {
        /// The row.
        row: Row,
        /// Most pages of a row.
        columns: usize,
        /// Number of pages in the cache.
        pages: u32,
        /// Number of layouts.
        layouts: usize,
    },
    /// The host memory does not have the size of a block.
    #[error("a block of {got} bytes: expected {expected}")]
    Block {
        /// Size of the host memory.
        got: usize,
        /// Size of a block.
        expected: usize,
    },
}

impl Run {
    /// Bytes from the start of a layer with so many pages to its end; `None` if no layer is like that.
    fn span(&self, pages: u32) -> Option<u64> {
        let bytes = self.page_bytes as u64;
        let span = self.page_stride.checked_mul(u64::from(pages.checked_sub(1)?))?.checked_add(bytes)?;
        ((1..=self.page_stride).contains(&bytes) && self.address.checked_add(span).is_some()).then_some(span)
    }
}

impl Row {
    /// A row of the first layout, of which the first `skip` pages are left out.
    #[must_use]
    pub fn new(skip: usize, pages: &[u32]) -> Self {
        Self { layout: 0, pages: std::iter::repeat_n(None, skip).chain(pages.iter().copied().map(Some)).collect() }
    }
}

impl Shape {
    /// Slots of `row_bytes` with these layouts, for a cache whose layers have so many `pages`.
    ///
    /// # Errors
    /// The sizes contradict each other.
    pub fn new(layouts: Vec<Vec<Run>>, pages: u32, row_bytes: usize) -> Result<Self, CacheError> {
        let fits = |runs: &Vec<Run>| {
            let left = runs.iter().try_fold(row_bytes, |left, run| {
                run.span(pages)?;
                left.checked_sub(run.page_bytes.checked_mul(run.columns.len())?)
            });
            runs.len() <= RUNS_MAX && left.is_some()
        };
        if row_bytes == 0 || !layouts.iter().all(fits) {
            return Err(CacheError::Sizes { pages, row_bytes });
        }
        let columns = layouts.iter().flatten().map(|run| run.columns.end).max().unwrap_or(0);
        Ok(Self { layouts, pages, row_bytes, columns })
    }

    /// Bytes of a slot.
    #[must_use]
    pub fn row_bytes(&self) -> usize {
        self.row_bytes
    }

    /// Most pages of a row.
    #[must_use]
    pub fn columns(&self) -> usize {
        self.columns
    }

    /// Address and length of the layer of each run.
    pub(crate) fn layers(&self) -> impl Iterator<Item = (u64, u64)> {
        self.layouts.iter().flatten().filter_map(|run| Some((run.address, run.span(self.pages)?)))
    }

    /// The copies between a row and a slot of so many bytes, in the slot's order.
    ///
    /// # Errors
    /// The row or the slot do not fit the cache.
    pub fn pieces(&self, row: &Row, slot_bytes: usize) -> Result<Vec<Piece>, CacheError> {
        let Self { pages, columns, row_bytes, .. } = *self;
        let has_pages = row.pages.len() <= columns && row.pages.iter().flatten().all(|page| *page < pages);
        let Some(runs) = self.layouts.get(row.layout).filter(|_| has_pages) else {
            return Err(CacheError::Row { row: row.clone(), columns, pages, layouts: self.layouts.len() });
        };
        if slot_bytes != row_bytes {
            return Err(CacheError::Block { got: slot_bytes, expected: row_bytes });
        }
        let mut pieces: Vec<Piece> = Vec::with_capacity(runs.len());
        let mut end = 0;
        for run in runs {
            for column in run.columns.clone() {
                let offset = end;
                end += run.page_bytes;
                let Some(Some(page)) = row.pages.get(column) else { continue };
                let address = run.address + u64::from(*page) * run.page_stride;
                match pieces.last_mut() {
                    Some(last) if last.address + last.bytes as u64 == address && last.offset + last.bytes == offset => {
                        last.bytes += run.page_bytes;
                    }
                    _ => pieces.push(Piece { address, offset, bytes: run.page_bytes }),
                }
            }
        }
        Ok(pieces)
    }

    /// The bytes of a row's slot that follow its last run.
    #[must_use]
    pub fn padding(&self, row: &Row) -> Range<usize> {
        let runs = self.layouts.get(row.layout).into_iter().flatten();
        runs.map(|run| run.page_bytes * run.columns.len()).sum()..self.row_bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn equal(layers: impl IntoIterator<Item = u64>, page_bytes: usize, page_stride: u64, ratio: usize) -> Shape {
        let run = |address| Run { address, page_bytes, page_stride, columns: 0..ratio };
        let runs: Vec<_> = layers.into_iter().map(run).collect();
        let row_bytes = runs.len() * ratio * page_bytes;
        Shape::new(vec![runs], 64, row_bytes).unwrap()
    }

    fn pieces(shape: &Shape, row: &Row) -> Vec<(u64, usize, usize)> {
        let pieces = shape.pieces(row, shape.row_bytes()).unwrap();
        pieces.iter().map(|piece| (piece.address, piece.offset, piece.bytes)).collect()
    }

    #[test]
    fn contiguous_pages_are_one_piece() {
        let pieces = pieces(&equal([10_000, 50_000], 100, 100, 4), &Row::new(0, &[3, 4, 9, 2]));
        assert_eq!(pieces[3..], [(50_300, 400, 200), (50_900, 600, 100), (50_200, 700, 100)]);
    }

    #[test]
    fn part_of_a_row_goes_to_its_place() {
        let shape = equal([0], 100, 128, 4);
        assert_eq!(pieces(&shape, &Row::new(2, &[7])), [(7 * 128, 200, 100)]);
        assert_eq!(pieces(&shape, &Row::new(0, &[])), []);
    }

    #[test]
    fn contiguous_layers_are_one_piece_per_page() {
        assert_eq!(pieces(&equal([1000, 1100, 1200], 100, 300, 1), &Row::new(0, &[5])), [(2500, 0, 300)]);
    }

    #[test]
    fn layers_may_differ_in_their_pages_and_leave_a_rest() {
        let large = Run { address: 1000, page_bytes: 60, page_stride: 64, columns: 0..1 };
        let small = Run { address: 9000, page_bytes: 10, page_stride: 10, columns: 1..3 };
        let layouts = vec![vec![], vec![large, small]];
        assert!(Shape::new(layouts.clone(), 8, 79).is_err());
        let shape = Shape::new(layouts, 8, 100).unwrap();
        let row = Row { layout: 1, pages: vec![Some(2), None, Some(7)] };
        assert_eq!(pieces(&shape, &row), [(1128, 0, 60), (9070, 70, 10)]);
        assert_eq!(shape.padding(&row), 80..100);
        assert!(shape.pieces(&Row { layout: 2, ..row }, 100).is_err());
    }

    /// The counts of docs/gpu-copies.md: a block of 64 tokens, Llama-3.1-8B, bf16, pages of 16 tokens.
    #[test]
    fn pieces_of_real_layouts_are_as_many_as_the_docs_say() {
        let page_bytes = 16 * 8 * 2 * 128 * 2;
        let by_layer = equal((0..32).map(|layer| layer << 32), page_bytes, page_bytes as u64, 4);
        let count = |shape: &Shape, pages: &[u32]| pieces(shape, &Row::new(0, pages)).len();
        assert_eq!((page_bytes, by_layer.row_bytes()), (65_536, 8 << 20));
        assert_eq!((count(&by_layer, &[1, 5, 3, 8]), count(&by_layer, &[4, 5, 6, 7])), (128, 32));
        let by_page = equal((0..32).map(|layer| layer * page_bytes as u64), page_bytes, 32 * page_bytes as u64, 1);
        assert_eq!(count(&by_page, &[9]), 1);
    }
}
