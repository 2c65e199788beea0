//! A sorted map whose entries lie in pages, which its clones share until one of them changes a page.

use std::borrow::Borrow;
use std::collections::VecDeque;
use std::sync::Arc;

use crate::containers::allocation::relocate_arc;
use crate::memory::loose::{IsLoose, relocate_vec};

/// Entries of a page.
const PAGE: usize = 64;

/// Values in the order of their keys.
#[derive(Clone, Debug)]
pub struct Paged<K, V> {
    /// None is empty.
    pages: VecDeque<Arc<Vec<(K, V)>>>,
    len: usize,
}

impl<K, V> Default for Paged<K, V> {
    fn default() -> Self {
        Self { pages: VecDeque::new(), len: 0 }
    }
}

impl<K: Ord + Clone, V: Clone> Paged<K, V> {
    /// Number of entries.
    pub fn len(&self) -> usize {
        self.len
    }

    /// The page for a key, and where in it the key is or would be.
    fn place<Q: Ord + ?Sized>(&self, key: &Q) -> (usize, Result<usize, usize>)
    where
        K: Borrow<Q>,
    {
        let page = self.pages.partition_point(|page| page[0].0.borrow() <= key).saturating_sub(1);
        let search =
            |entries: &Arc<Vec<(K, V)>>| entries.binary_search_by(|(other, _)| other.borrow().cmp(key));
        (page, self.pages.get(page).map_or(Err(0), search))
    }

    /// The entry with a key.
    pub fn find<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&(K, V)>
    where
        K: Borrow<Q>,
    {
        let (page, at) = self.place(key);
        at.ok().map(|at| &self.pages[page][at])
    }

    /// The same, to change its value.
    pub fn find_mut<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<(&K, &mut V)>
    where
        K: Borrow<Q>,
    {
        let (page, Ok(at)) = self.place(key) else { return None };
        let (key, value) = &mut Arc::make_mut(&mut self.pages[page])[at];
        Some((key, value))
    }

    /// Sets the value of a key.
    pub fn insert(&mut self, key: K, value: V) {
        let (page, at) = self.place(&key);
        let is_last = page + 1 >= self.pages.len();
        // Where entries come in order, pages stay full.
        if self.pages.is_empty() || is_last && at == Err(PAGE) {
            self.pages.push_back(Arc::new(vec![(key, value)]));
            self.len += 1;
            return;
        }
        let entries = Arc::make_mut(&mut self.pages[page]);
        match at {
            Ok(at) => return entries[at].1 = value,
            Err(at) if entries.len() < PAGE => entries.insert(at, (key, value)),
            Err(at) => {
                let mut next = entries.split_off(PAGE / 2);
                match at.checked_sub(PAGE / 2) {
                    Some(at) => next.insert(at, (key, value)),
                    None => entries.insert(at, (key, value)),
                }
                self.pages.insert(page + 1, Arc::new(next));
            }
        }
        self.len += 1;
    }

    /// Takes the value of a key out.
    pub fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        let (page, Ok(at)) = self.place(key) else { return None };
        let (_, value) = Arc::make_mut(&mut self.pages[page]).remove(at);
        self.len -= 1;
        if self.pages[page].is_empty() {
            self.pages.remove(page);
        } else {
            self.merge(page);
            self.merge(page.saturating_sub(1));
        }
        Some(value)
    }

    /// Joins a page with the next if both are nearly empty.
    fn merge(&mut self, page: usize) {
        if self.pages.get(page + 1).is_some_and(|next| self.pages[page].len() + next.len() <= PAGE / 2)
            && let Some(next) = self.pages.remove(page + 1)
        {
            Arc::make_mut(&mut self.pages[page]).extend(Arc::unwrap_or_clone(next));
        }
    }

    /// The entries in order.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &(K, V)> {
        self.pages.iter().flat_map(|page| page.iter())
    }

    /// The entries from a key on.
    pub fn iter_from(&self, key: K) -> impl Iterator<Item = &(K, V)> {
        let (page, Ok(at) | Err(at)) = self.place(&key);
        self.pages.range(page..).flat_map(|page| page.iter()).skip(at)
    }

    /// The entries up to `last`, from the last one that is not behind `first` on: where each entry stands for a range of keys, those
    /// that may have some of these.
    pub fn spanning(&self, first: &K, last: &K) -> impl DoubleEndedIterator<Item = &(K, V)> + use<'_, K, V> {
        let ((first_page, from), (last_page, to)) = (self.place(first), self.place(last.max(first)));
        let (from, to) =
            (from.unwrap_or_else(|at| at.saturating_sub(1)), to.map_or_else(|at| at, |at| at + 1));
        (first_page..self.pages.len().min(last_page + 1)).flat_map(move |page| {
            let entries = &self.pages[page];
            &entries[if page == first_page { from } else { 0 }..if page == last_page {
                to
            } else {
                entries.len()
            }]
        })
    }

    /// The last entry, to change its value.
    pub fn last_mut(&mut self) -> Option<(&K, &mut V)> {
        let (key, value) = Arc::make_mut(self.pages.back_mut()?).last_mut()?;
        Some((key, value))
    }

    /// Moves a page if it is loose, and has `relocate` move what its values own; the next page, if there is one.
    pub fn relocate(
        &mut self,
        page: usize,
        is_loose: &mut IsLoose<'_>,
        relocate: impl Fn(&mut V, &mut IsLoose<'_>),
    ) -> Option<usize> {
        if let Some(entries) = relocate_arc(self.pages.get_mut(page)?, is_loose) {
            relocate_vec(entries, is_loose);
            for (_, value) in entries {
                relocate(value, is_loose);
            }
        }
        Some(page + 1).filter(|next| *next < self.pages.len())
    }

    /// All values, to change them.
    pub fn values_mut(&mut self) -> impl Iterator<Item = &mut V> {
        self.pages.iter_mut().flat_map(|page| Arc::make_mut(page).iter_mut()).map(|(_, value)| value)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(32))]
        #[test]
        fn it_is_a_sorted_map(runs in proptest::collection::vec((any::<bool>(), 0..600u32, 1..150u32, 1..4usize), 0..30)) {
            let (mut paged, mut model) = (Paged::default(), BTreeMap::new());
            for (adds, first, len, step) in runs {
                let (clone, before) = (paged.clone(), model.clone());
                for key in (first..first + len).step_by(step) {
                    if adds {
                        paged.insert(key, len);
                        model.insert(key, len);
                    } else {
                        prop_assert_eq!(paged.remove(&key), model.remove(&key));
                    }
                }
                prop_assert_eq!(paged.len(), model.len());
                prop_assert_eq!(paged.find(&len).map(|(_, value)| value), model.get(&len));
                prop_assert!(paged.iter_from(first).map(|(key, value)| (key, value)).eq(model.range(first..)));
                let floor = model.range(..=first + 1).next_back().map_or(0, |(key, _)| *key);
                let spanned = paged.spanning(&(first + 1), &(first + len)).map(|(key, value)| (key, value));
                prop_assert!(spanned.rev().eq(model.range(floor..=first + len).rev()));
                prop_assert!(clone.iter().copied().eq(before));
            }
            prop_assert!(paged.iter().copied().eq(model));
        }
    }

    #[test]
    fn a_clone_shares_the_pages_that_have_not_changed() {
        let mut paged = Paged::default();
        (0..100 * PAGE).for_each(|key| paged.insert(key, ()));
        let clone = paged.clone();
        paged.remove(&500);
        let shared = paged.pages.iter().zip(&clone.pages).filter(|(one, other)| Arc::ptr_eq(one, other));
        assert_eq!((shared.count(), clone.pages.len()), (99, 100));
    }
}
