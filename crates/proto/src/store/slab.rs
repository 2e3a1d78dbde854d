//! A slab that grows in blocks. Growth copies nothing, and no allocation is large: freeing a large one makes glibc keep more memory.

/// Items in a block.
pub(super) const BLOCK: usize = if cfg!(test) { 8 } else { 512 };

/// Items by index. A released item stays readable until its index is used again.
pub(super) struct Slab<T> {
    blocks: Vec<Vec<T>>,
    free: Vec<u32>,
    used: usize,
}

impl<T> Default for Slab<T> {
    fn default() -> Slab<T> {
        Slab { blocks: Vec::new(), free: Vec::new(), used: 0 }
    }
}

impl<T> Slab<T> {
    pub fn len(&self) -> usize {
        self.used - self.free.len()
    }

    /// How many indexes have been handed out, released ones included.
    pub fn used(&self) -> usize {
        self.used
    }

    pub fn get(&self, index: u32) -> Option<&T> {
        self.blocks.get(index as usize / BLOCK)?.get(index as usize % BLOCK)
    }

    pub fn get_mut(&mut self, index: u32) -> Option<&mut T> {
        self.blocks.get_mut(index as usize / BLOCK)?.get_mut(index as usize % BLOCK)
    }

    /// The items from the index `number * BLOCK` on, released ones included.
    pub fn block(&self, number: usize) -> &[T] {
        self.blocks.get(number).map_or(&[], Vec::as_slice)
    }

    pub fn insert(&mut self, item: T) -> u32 {
        if let Some(index) = self.free.pop() {
            self.blocks[index as usize / BLOCK][index as usize % BLOCK] = item;
            return index;
        }
        if self.used.is_multiple_of(BLOCK) {
            // The first block grows gradually, because most slabs stay small.
            self.blocks.push(Vec::with_capacity(if self.used == 0 { 0 } else { BLOCK }));
        }
        self.blocks[self.used / BLOCK].push(item);
        self.used += 1;
        (self.used - 1) as u32
    }

    pub fn release(&mut self, index: u32) {
        self.free.push(index);
    }
}
