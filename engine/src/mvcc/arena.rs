//! An arena with `u32` indexes. Slots are allocated in pages, so growth never copies them.

const PAGE_SLOTS: usize = 1024;

/// A table of slots. Freed slots are reused in LIFO order.
#[derive(Debug)]
pub(super) struct Arena<T> {
    pages: Vec<Vec<T>>,
    /// The free list, also split into pages. No page is empty.
    free: Vec<Vec<u32>>,
    free_count: usize,
    /// The number of slots ever allocated, and thus the next index if the free list is empty.
    used: u32,
}

impl<T> Default for Arena<T> {
    fn default() -> Arena<T> {
        Arena { pages: Vec::new(), free: Vec::new(), free_count: 0, used: 0 }
    }
}

impl<T: Default> Arena<T> {
    pub(super) fn insert(&mut self, item: T) -> u32 {
        if let Some(index) = self.pop_free() {
            *self.get_mut(index) = item;
            return index;
        }
        let index = self.used;
        self.used = index.checked_add(1).expect("memory runs out before 2^32 slots");
        if (index as usize).is_multiple_of(PAGE_SLOTS) {
            self.pages.push(Vec::with_capacity(PAGE_SLOTS));
        }
        self.pages[index as usize / PAGE_SLOTS].push(item);
        index
    }

    /// Frees a slot and returns its item.
    pub(super) fn remove(&mut self, index: u32) -> T {
        match self.free.last_mut() {
            Some(page) if page.len() < PAGE_SLOTS => page.push(index),
            _ => {
                let mut page = Vec::with_capacity(PAGE_SLOTS);
                page.push(index);
                self.free.push(page);
            }
        }
        self.free_count += 1;
        std::mem::take(self.get_mut(index))
    }

    /// Drops up to `count` of the last slots of an arena that is no longer used, to free it
    /// gradually. Returns false if none was left.
    pub(super) fn drop_last(&mut self, count: usize) -> bool {
        let Some(page) = self.pages.last_mut() else { return false };
        page.truncate(page.len().saturating_sub(count));
        self.pages.pop_if(|page| page.is_empty());
        true
    }

    fn pop_free(&mut self) -> Option<u32> {
        let page = self.free.last_mut()?;
        let index = page.pop().expect("no page is empty");
        if page.is_empty() {
            self.free.pop();
        }
        self.free_count -= 1;
        Some(index)
    }

    pub(super) fn get(&self, index: u32) -> &T {
        &self.pages[index as usize / PAGE_SLOTS][index as usize % PAGE_SLOTS]
    }

    pub(super) fn get_mut(&mut self, index: u32) -> &mut T {
        &mut self.pages[index as usize / PAGE_SLOTS][index as usize % PAGE_SLOTS]
    }

    /// Whether the slot exists, in use or free.
    pub(super) fn has_slot(&self, index: u32) -> bool {
        index < self.used
    }

    /// The number of slots in use.
    pub(super) fn len(&self) -> usize {
        self.used as usize - self.free_count
    }
}

#[cfg(test)]
mod tests {
    //! Tests that freed slots are reused and that indexes are contiguous across pages.
    use super::*;

    #[test]
    fn slots_are_reused() {
        let mut arena = Arena::default();
        let count = u32::try_from(PAGE_SLOTS * 2 + 3).expect("small");
        for number in 0..count {
            assert_eq!(arena.insert(number), number);
        }
        assert_eq!(arena.remove(1024), 1024);
        assert_eq!(arena.remove(7), 7);
        assert_eq!(arena.len(), PAGE_SLOTS * 2 + 1);
        assert_eq!(arena.insert(99), 7);
        assert_eq!(*arena.get(7), 99);
        assert_eq!(arena.insert(98), 1024);
        assert_eq!(arena.insert(97), count);
    }
}
