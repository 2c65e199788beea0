//! Moving one allocation of a value, for [relocation](super::relocation).
//!
//! Each function allocates before it frees, or the allocator could hand the same place out again. Capacities stay as they are.

/// Tells of an address within a live allocation whether that should move. It must never get the address of an empty `Vec` or
/// `Box`, which points nowhere.
pub type IsLoose<'a> = dyn FnMut(*const u8) -> bool + 'a;

/// Moves a vector's elements if they are loose.
pub(crate) fn relocate_vec<T>(vec: &mut Vec<T>, is_loose: &mut IsLoose<'_>) {
    if vec.capacity() * size_of::<T>() > 0 && is_loose(vec.as_ptr().cast()) {
        let mut moved = Vec::with_capacity(vec.capacity());
        moved.append(vec);
        *vec = moved;
    }
}

/// The same for a boxed slice.
pub(crate) fn relocate_slice<T>(slice: &mut Box<[T]>, is_loose: &mut IsLoose<'_>) {
    let mut vec = std::mem::take(slice).into_vec();
    relocate_vec(&mut vec, is_loose);
    *slice = vec.into_boxed_slice();
}

/// The same for a box. `take` takes its content out.
pub(crate) fn relocate_box<T>(
    boxed: &mut Box<T>,
    take: impl FnOnce(&mut T) -> T,
    is_loose: &mut IsLoose<'_>,
) {
    if size_of::<T>() > 0 && is_loose(std::ptr::from_ref::<T>(boxed).cast()) {
        let moved = Box::new(take(boxed));
        drop(std::mem::replace(boxed, moved));
    }
}
