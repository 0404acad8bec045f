//! An ordered set whose clones share its pages, and copy one only to change it.
//!
//! A clone takes one step per page. A reader can thus go through millions of items in slices or on
//! another thread, and see them as they were at one moment.

use std::borrow::Borrow;
use std::collections::VecDeque;
use std::sync::Arc;

const PAGE_ITEMS_MAX: usize = if cfg!(test) { 4 } else { 256 };

/// The pages are in order, and none is empty.
#[derive(Clone, Debug)]
pub struct PagedSet<T> {
    pages: VecDeque<Arc<VecDeque<T>>>,
    len: usize,
}

impl<T> Default for PagedSet<T> {
    fn default() -> PagedSet<T> {
        PagedSet { pages: VecDeque::new(), len: 0 }
    }
}

impl<T: Ord + Clone> PagedSet<T> {
    /// The number of items.
    #[must_use]
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether there is none.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The smallest item.
    #[must_use]
    pub fn first(&self) -> Option<&T> {
        self.pages.front()?.front()
    }

    /// The items in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = &T> {
        self.pages.iter().flat_map(|page| page.iter())
    }

    /// Consumes the set and returns its items in ascending order.
    pub fn into_items(self) -> impl Iterator<Item = T> {
        self.pages.into_iter().flat_map(Arc::unwrap_or_clone)
    }

    /// The smallest item that is not below `item`.
    pub fn first_from<Q: Ord + ?Sized>(&self, item: &Q) -> Option<&T>
    where
        T: Borrow<Q>,
    {
        let (page, Ok(index) | Err(index)) = self.search(item)?;
        self.pages[page].get(index)
    }

    /// Adds `item` unless it is there. Returns whether it has.
    pub fn insert(&mut self, item: T) -> bool {
        match self.search(&item) {
            Some((_, Ok(_))) => return false,
            // An item beyond a full last page starts a new page, so that ascending inserts leave
            // full pages.
            None | Some((_, Err(PAGE_ITEMS_MAX))) => self.pages.push_back(Arc::new([item].into())),
            Some((at, Err(index))) => {
                let page = Arc::make_mut(&mut self.pages[at]);
                if page.len() == PAGE_ITEMS_MAX {
                    let upper = page.split_off(PAGE_ITEMS_MAX / 2);
                    self.pages.insert(at + 1, Arc::new(upper));
                    return self.insert(item);
                }
                page.insert(index, item);
            }
        }
        self.len += 1;
        true
    }

    /// Removes `item`, and returns whether it was there. The first one needs no search.
    pub fn remove<Q: Ord + ?Sized>(&mut self, item: &Q) -> bool
    where
        T: Borrow<Q>,
    {
        if self.first().is_some_and(|first| first.borrow() == item) {
            return self.pop_first().is_some();
        }
        let Some((page, Ok(index))) = self.search(item) else { return false };
        self.remove_at(page, index);
        self.merge_if_sparse(page);
        self.merge_if_sparse(page.saturating_sub(1));
        true
    }

    /// Removes and returns the smallest item.
    pub fn pop_first(&mut self) -> Option<T> {
        self.remove_at(0, 0)
    }

    /// Removes and returns the `count` smallest items, or all.
    pub fn take_first(&mut self, count: usize) -> Vec<T> {
        let mut taken = Vec::with_capacity(count.min(self.len));
        while let Some(page) = self.pages.front_mut().filter(|_| taken.len() < count) {
            let part = page.len().min(count - taken.len());
            taken.extend(Arc::make_mut(page).drain(..part));
            self.pages.pop_front_if(|page| page.is_empty());
        }
        self.len -= taken.len();
        taken
    }

    /// The first page that does not end below `item`, or else the last, and the position in it.
    fn search<Q: Ord + ?Sized>(&self, item: &Q) -> Option<(usize, Result<usize, usize>)>
    where
        T: Borrow<Q>,
    {
        let below = self.pages.partition_point(|page| page[page.len() - 1].borrow() < item);
        let page = below.min(self.pages.len().checked_sub(1)?);
        Some((page, self.pages[page].binary_search_by(|it| it.borrow().cmp(item))))
    }

    fn remove_at(&mut self, at: usize, index: usize) -> Option<T> {
        let page = Arc::make_mut(self.pages.get_mut(at)?);
        let item = page.remove(index);
        if page.is_empty() {
            self.pages.remove(at);
        } else if page.len() <= page.capacity() / 4 {
            page.shrink_to(2 * page.len());
        }
        self.len -= 1;
        item
    }

    /// Merges a page with the next if they fill at most half a page.
    fn merge_if_sparse(&mut self, at: usize) {
        let count = self.pages.get(at + 1).map(|next| self.pages[at].len() + next.len());
        if count.is_some_and(|count| count <= PAGE_ITEMS_MAX / 2)
            && let Some(next) = self.pages.remove(at + 1)
        {
            Arc::make_mut(&mut self.pages[at]).extend(Arc::unwrap_or_clone(next));
        }
    }
}

impl<T: Ord + Clone> PartialEq for PagedSet<T> {
    fn eq(&self, other: &PagedSet<T>) -> bool {
        self.iter().eq(other.iter())
    }
}

impl<T: Ord + Clone> Eq for PagedSet<T> {}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn it_and_its_clone_agree_with_a_b_tree(
            steps in prop::collection::vec((0_u8..10, 0_u8..40), 0..120),
        ) {
            let (mut set, mut model) = (PagedSet::default(), BTreeSet::new());
            let mut earlier = (set.clone(), model.clone());
            for (kind, item) in steps {
                match kind {
                    0 => earlier = (set.clone(), model.clone()),
                    1 if item < 7 => {
                        let first = Vec::from_iter((0..item).filter_map(|_| model.pop_first()));
                        prop_assert_eq!(set.take_first(item.into()), first);
                    }
                    1 => prop_assert_eq!(set.pop_first(), model.pop_first()),
                    2..6 => prop_assert_eq!(set.remove(&item), model.remove(&item)),
                    _ => prop_assert_eq!(set.insert(item), model.insert(item)),
                }
                prop_assert!(set.iter().eq(&model) && set.len() == model.len());
                prop_assert_eq!(set.first_from(&item), model.range(item..).next());
                prop_assert!(set.pages.iter().all(|it| (1..=PAGE_ITEMS_MAX).contains(&it.len())));
            }
            prop_assert!(earlier.0.into_items().eq(earlier.1));
        }
    }
}
