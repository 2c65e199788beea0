//! Values that follow from the view alone, kept until it is replaced.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use slotcast_topology::view::View;

/// Values that are kept for one view, such as a reply for each port, protocol and local address. Further ones are built each time.
const MAX_VALUES: usize = 64;

/// A value for each key, of the view that was asked about last.
pub struct PerView<K, V>(Mutex<Kept<K, V>>);

struct Kept<K, V> {
    /// Keeps the view's address from being given to another.
    view: Weak<View>,
    values: Vec<(K, V)>,
}

impl<K, V> Default for PerView<K, V> {
    fn default() -> Self {
        Self(Mutex::new(Kept { view: Weak::new(), values: Vec::new() }))
    }
}

impl<K: PartialEq, V: Clone> PerView<K, V> {
    /// The value of `key`. If it is not known for this view, it is built while other callers wait: they mostly want the same.
    pub fn get(&self, view: &Arc<View>, key: K, build: impl FnOnce() -> V) -> V {
        let mut kept = self.0.lock();
        if kept.view.as_ptr() != Arc::as_ptr(view) {
            *kept = Kept { view: Arc::downgrade(view), values: Vec::new() };
        }
        if let Some((_, value)) = kept.values.iter().find(|(known, _)| *known == key) {
            return value.clone();
        }
        let value = build();
        if kept.values.len() < MAX_VALUES {
            kept.values.push((key, value.clone()));
        }
        value
    }
}

#[cfg(test)]
mod tests {
    use slotcast_base::id::NodeId;

    use super::*;

    #[test]
    fn a_value_is_built_once_for_each_view_and_key() {
        let view = || Arc::new(View::new(NodeId::from_bytes([1; 20]), Arc::default()));
        let values = PerView::default();
        let first = view();
        assert_eq!(
            [("a", 1), ("b", 2), ("a", 3)].map(|(key, new)| values.get(&first, key, || new)),
            [1, 2, 1]
        );
        drop(first);
        assert_eq!(values.get(&view(), "a", || 4), 4);
    }
}
