//! The memory that the connections of a process share for their windows.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// For workloads and backends. Half of it fits the largest stream window.
pub(in crate::transport) static MESH_BUDGET: WindowBudget = WindowBudget::new(20 * 1024 * 1024);
/// For a gateway's clients. With their own budget, they cannot starve the others.
pub(in crate::transport) static EDGE_BUDGET: WindowBudget = WindowBudget::new(32 * 1024 * 1024);

/// A number of bytes. It can be overdrawn, because data in flight cannot be recalled.
#[derive(Debug)]
pub(in crate::transport) struct WindowBudget {
    size: usize,
    lent: AtomicUsize,
}

impl WindowBudget {
    pub(super) const fn new(size: usize) -> Self {
        let lent = AtomicUsize::new(0);
        Self { size, lent }
    }
}

/// The bytes that one connection may borrow in total.
#[derive(Debug, Clone, Copy)]
pub(super) struct Headroom {
    /// What the other connections have left.
    pub(super) free: usize,
    /// The part of that for windows above the demand, which leave half of the budget untouched.
    pub(super) spare: usize,
    /// The part for credit that cannot be taken back: half, and never the budget's last quarter.
    pub(super) lasting: usize,
}

/// One connection's part of a budget, which it returns on drop.
#[derive(Debug)]
pub(super) struct Reservation {
    budget: &'static WindowBudget,
    bytes: usize,
}

impl Reservation {
    pub(super) fn new(budget: &'static WindowBudget) -> Self {
        Self { budget, bytes: 0 }
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn headroom(&self) -> Headroom {
        let others = self.budget.lent.load(Relaxed) - self.bytes;
        let free = self.budget.size.saturating_sub(others);
        Headroom {
            free,
            spare: (self.budget.size / 2).saturating_sub(others) / 2,
            lasting: (free / 2).min(free.saturating_sub(self.budget.size / 4)),
        }
    }

    /// Returns whether more than half of the budget is lent.
    pub(super) fn is_budget_short(&self) -> bool {
        self.budget.lent.load(Relaxed) > self.budget.size / 2
    }

    pub(super) fn set(&mut self, bytes: usize) {
        let before = std::mem::replace(&mut self.bytes, bytes);
        self.budget
            .lent
            .update(Relaxed, Relaxed, |lent| lent - before + bytes);
    }

    pub(super) fn raise_to(&mut self, bytes: usize) {
        self.set(self.bytes.max(bytes));
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.set(0);
    }
}
