//! The order in which pending items enter a batch.

use std::collections::BTreeMap;

use super::{ItemKey, ObservedItem, POLICIES};
use crate::translate::endpoint_slices::is_from_slice;
use controller_model::{Name, State};

/// The rank of an item, highest first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Priority {
    /// A new or changed policy, which a full batch must not leave behind its target.
    Policy,
    Normal,
    /// A pod that the watch has not reported. A list can yield more of them than commit in seconds.
    Repair,
}

impl Priority {
    /// Ranks an item. `seen` is `None` for a deletion, and `watched` has the watch's pods.
    pub(super) fn of(
        key: &ItemKey,
        seen: Option<&ObservedItem>,
        watched: &BTreeMap<Name, u64>,
        state: &State,
    ) -> Self {
        match key {
            ItemKey::Object(key) if seen.is_some() && POLICIES.contains(&key.kind()) => {
                Self::Policy
            }
            ItemKey::Pod(name) if !watched.contains_key(name) => {
                let instance = match seen {
                    Some(ObservedItem::Pod(pod)) => Some(&**pod),
                    _ => state.mesh().instance(name),
                };
                if instance.is_some_and(is_from_slice) {
                    Self::Normal
                } else {
                    Self::Repair
                }
            }
            _ => Self::Normal,
        }
    }
}
