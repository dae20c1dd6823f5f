//! The memory that values take on the heap, for the parts of a controller that have a budget.
//!
//! The test `heap` compares each budget's count with the allocator's.

/// The reference counts that precede the value of an `Arc`.
pub const ARC_HEADER_BYTES: usize = 2 * size_of::<usize>();

/// Returns the size of the block in which jemalloc serves a request for `bytes`.
pub const fn allocated(bytes: usize) -> usize {
    match bytes {
        0 => 0,
        1..=8 => 8,
        9..=128 => bytes.next_multiple_of(16),
        // Each doubling has four size classes.
        _ => bytes.next_multiple_of(bytes.next_power_of_two() / 8),
    }
}

/// Returns the memory of an `Arc<T>`, without the allocations that `T` owns.
pub const fn arc_bytes<T>() -> usize {
    allocated(ARC_HEADER_BYTES + size_of::<T>())
}

/// Returns the memory of one entry `T` in a B-tree. Nodes are half full after insertions in order,
/// which is the worst case.
pub const fn tree_entry_bytes<T>() -> usize {
    2 * size_of::<T>()
}

/// Returns the memory of a `HashMap` with this `capacity()`, whose entries are `T`.
pub const fn hash_table_bytes<T>(capacity: usize) -> usize {
    if capacity == 0 {
        return 0;
    }
    // Each bucket has a control byte, and the first group of 16 is repeated at the end.
    let buckets = (capacity + 1).next_power_of_two();
    allocated(buckets * (size_of::<T>() + 1) + 16)
}
