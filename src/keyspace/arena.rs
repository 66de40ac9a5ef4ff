//! An arena of cells with stable indexes, which segments and directories use to refer to each other.
//!
//! Invariants
//! - A cell's number is its chunk index times [`CHUNK_CELLS`] plus its offset. It is stable until the cell is removed.
//! - Growth moves at most the chunk list and the cells of one chunk (while that chunk first fills), so no insertion
//!   stalls. An empty chunk holds no memory.
//! - A chunk with a free cell is in `open` exactly once, unless it was truncated from the end.

/// Cells per chunk.
pub(super) const CHUNK_CELLS: usize = 256;
const BITMAP_WORDS: usize = CHUNK_CELLS / u64::BITS as usize;

#[derive(Debug)]
struct Chunk<T> {
    cells: Vec<T>,
    /// One bit per cell, set if the cell is in use. An unused cell holds `T::default()`.
    used: [u64; BITMAP_WORDS],
}

impl<T> Chunk<T> {
    const NEW: Self = Self { cells: Vec::new(), used: [0; BITMAP_WORDS] };

    fn first_free(&self) -> Option<usize> {
        let word = self.used.iter().position(|word| *word != u64::MAX)?;
        Some(word * u64::BITS as usize + self.used[word].trailing_ones() as usize)
    }

    fn is_empty(&self) -> bool {
        self.used.iter().all(|word| *word == 0)
    }
}

#[derive(Debug)]
pub(super) struct Arena<T> {
    chunks: Vec<Chunk<T>>,
    open: Vec<u32>,
    len: usize,
}

impl<T: Default> Arena<T> {
    pub(super) const fn new() -> Self {
        Self { chunks: Vec::new(), open: Vec::new(), len: 0 }
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    #[inline]
    pub(super) fn get(&self, number: u32) -> &T {
        let number = number as usize;
        &self.chunks[number / CHUNK_CELLS].cells[number % CHUNK_CELLS]
    }

    /// Returns the cell with any number, if it exists. An unused cell holds the default value.
    #[inline]
    pub(super) fn try_get(&self, number: u32) -> Option<&T> {
        self.chunks.get(number as usize / CHUNK_CELLS)?.cells.get(number as usize % CHUNK_CELLS)
    }

    /// Returns a number above those of all cells.
    #[inline]
    pub(super) fn end(&self) -> u32 {
        self.chunks.last().map_or(0, |last| (self.chunks.len() - 1) * CHUNK_CELLS + last.cells.len()) as u32
    }

    #[inline]
    pub(super) fn get_mut(&mut self, number: u32) -> &mut T {
        let number = number as usize;
        &mut self.chunks[number / CHUNK_CELLS].cells[number % CHUNK_CELLS]
    }

    /// Borrows two distinct cells mutably.
    pub(super) fn pair_mut(&mut self, a: u32, b: u32) -> (&mut T, &mut T) {
        let place = |number: u32| (number as usize / CHUNK_CELLS, number as usize % CHUNK_CELLS);
        let ((chunk_a, cell_a), (chunk_b, cell_b)) = (place(a), place(b));
        let disjoint = "two different cells";
        if chunk_a == chunk_b {
            let [a, b] = self.chunks[chunk_a].cells.get_disjoint_mut([cell_a, cell_b]).expect(disjoint);
            (a, b)
        } else {
            let [a, b] = self.chunks.get_disjoint_mut([chunk_a, chunk_b]).expect(disjoint);
            (&mut a.cells[cell_a], &mut b.cells[cell_b])
        }
    }

    pub(super) fn insert(&mut self, cell: T) -> u32 {
        let chunk_number = self.chunk_with_free_cell();
        let chunk = &mut self.chunks[chunk_number];
        let Some(place) = chunk.first_free() else { unreachable!("an open chunk has a free cell") };
        if place < chunk.cells.len() {
            chunk.cells[place] = cell;
        } else {
            chunk.cells.push(cell);
        }
        chunk.used[place / 64] |= 1 << (place % 64);
        if chunk.first_free().is_none() {
            self.open.pop();
        }
        self.len += 1;
        (chunk_number * CHUNK_CELLS + place) as u32
    }

    /// Returns a chunk with a free cell and leaves it last in `open`.
    fn chunk_with_free_cell(&mut self) -> usize {
        while let Some(&last) = self.open.last() {
            if (last as usize) < self.chunks.len() {
                return last as usize;
            }
            self.open.pop();
        }
        self.chunks.push(Chunk::NEW);
        self.open.push((self.chunks.len() - 1) as u32);
        self.chunks.len() - 1
    }

    pub(super) fn remove(&mut self, number: u32) -> T {
        let (chunk_number, place) = (number as usize / CHUNK_CELLS, number as usize % CHUNK_CELLS);
        let chunk = &mut self.chunks[chunk_number];
        debug_assert!(chunk.used[place / 64] & 1 << (place % 64) != 0);
        if chunk.first_free().is_none() {
            self.open.push(chunk_number as u32);
        }
        chunk.used[place / 64] &= !(1 << (place % 64));
        let cell = std::mem::take(&mut chunk.cells[place]);
        self.len -= 1;
        if chunk.is_empty() {
            chunk.cells = Vec::new();
            self.drop_empty_tail();
        }
        cell
    }

    /// Removes the empty chunks at the end of the arena, because `pick_random_cell` needs most chunks to be non-empty.
    ///
    /// A removed chunk's number stays in `open` (the list of chunks with a free cell) until `chunk_with_free_cell` pops
    /// it. Chunk numbers are reused only when that list is empty, so the list never holds a number twice.
    fn drop_empty_tail(&mut self) {
        while self.chunks.last().is_some_and(Chunk::is_empty) {
            self.chunks.pop();
        }
    }

    /// Maps a random number to a used cell, nearly uniformly. Returns `None` if the number hits an empty chunk.
    pub(super) fn pick_random_cell(&self, random: u64) -> Option<u32> {
        let chunk_number = ((u128::from(random) * self.chunks.len() as u128) >> 64) as usize;
        let chunk = self.chunks.get(chunk_number)?;
        let start = random as usize % chunk.cells.len().max(1);
        let used = |place: &usize| chunk.used[place / 64] & 1 << (place % 64) != 0;
        let place = (start..chunk.cells.len()).chain(0..start).find(used)?;
        Some((chunk_number * CHUNK_CELLS + place) as u32)
    }

    /// Returns the cell at `cursor`, used or not, and advances the cursor. It wraps around at the end.
    pub(super) fn next_cell_mut(&mut self, cursor: &mut usize) -> Option<&mut T> {
        let (chunk, place) = (*cursor / CHUNK_CELLS, *cursor % CHUNK_CELLS);
        let next = if place + 1 < self.cells(chunk).len() { *cursor + 1 } else { (chunk + 1) * CHUNK_CELLS };
        *cursor = if next < self.chunks.len() * CHUNK_CELLS { next } else { 0 };
        self.chunks.get_mut(chunk)?.cells.get_mut(place)
    }

    /// Returns the cells of a chunk. Unused cells hold the default value.
    pub(super) fn cells(&self, chunk: usize) -> &[T] {
        self.chunks.get(chunk).map_or(&[], |chunk| &chunk.cells)
    }

    /// Removes any cell, used or not. Only for tearing the arena down.
    pub(super) fn pop(&mut self) -> Option<T> {
        loop {
            let last = self.chunks.last_mut()?;
            if let Some(cell) = last.cells.pop() {
                return Some(cell);
            }
            self.chunks.pop();
        }
    }

    /// Returns the bytes allocated by the arena itself, excluding memory owned by the cells.
    pub(super) fn heap_bytes(&self) -> usize {
        let cells: usize = self.chunks.iter().map(|chunk| chunk.cells.capacity() * size_of::<T>()).sum();
        cells + self.chunks.capacity() * size_of::<Chunk<T>>() + self.open.capacity() * size_of::<u32>()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::HashMap;

    proptest! {
        #[test]
        fn behaves_as_a_map(steps in proptest::collection::vec((any::<bool>(), any::<u32>()), 1..4000)) {
            let mut arena = Arena::<u32>::new();
            let mut model = HashMap::new();
            let mut numbers = Vec::new();
            // Alternate between growing and shrinking, so that chunks fill, empty and get truncated.
            for (step, (insert, value)) in steps.into_iter().enumerate() {
                let growing = step / 700 % 2 == 0;
                if numbers.is_empty() || (insert || value % 3 == 0) == growing {
                    let number = arena.insert(value);
                    prop_assert!(model.insert(number, value).is_none());
                    numbers.push(number);
                } else {
                    let number = numbers.swap_remove(value as usize % numbers.len());
                    prop_assert_eq!(Some(arena.remove(number)), model.remove(&number));
                }
                prop_assert_eq!(arena.len(), model.len());
                if let Some(picked) = arena.pick_random_cell(u64::from(value) << 32 | 1) {
                    prop_assert!(model.contains_key(&picked));
                }
            }
            for (number, value) in model {
                prop_assert_eq!(*arena.get(number), value);
            }
        }
    }
}
