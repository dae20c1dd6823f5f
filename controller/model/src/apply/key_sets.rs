//! Records the keys that the leader has fetched for JWT policies.

use std::sync::Arc;

use crate::apply::replay::OldRule;
use crate::{
    ApplyResult, State,
    policies::key_sets::{KeySet, UpdateKeySet},
};

impl State {
    /// Applies an update. A removal has no effect if a policy has since started using the source.
    pub(super) fn update_key_set(&mut self, update: &UpdateKeySet) -> ApplyResult {
        let is_used = self.mesh.key_sources().contains_key(&update.source);
        let is_removal = update.jwks.is_empty() && update.error.is_empty();
        let is_changed = if is_removal {
            !is_used && self.mesh.key_sets.remove(&update.source).is_some()
        } else {
            let is_discarded = !is_used && self.mesh.follows(OldRule::UnusedKeysAreDiscarded);
            !is_discarded && self.record_fetch(update)
        };
        if is_changed {
            self.mesh.drop_carried_keys();
            self.touch_mesh();
        }
        ApplyResult::default()
    }

    /// Returns whether the stored set changed.
    fn record_fetch(&mut self, update: &UpdateKeySet) -> bool {
        let now = self.time_seconds();
        let stored = self.mesh.key_sets.get(&update.source);
        let before = stored.map(|set| KeySet::clone(set)).unwrap_or_default();
        let mut after = KeySet {
            source: update.source.clone(),
            error: update.error.clone(),
            ..before.clone()
        };
        if update.error.is_empty() {
            after.failing_since = 0;
        } else if before.error.is_empty() {
            after.failing_since = now;
        }
        if !update.jwks.is_empty() && update.jwks != before.jwks {
            after.jwks.clone_from(&update.jwks);
            after.changed_at = now;
        }
        if after == before {
            return false;
        }
        self.mesh
            .key_sets
            .insert(update.source.clone(), Arc::new(after));
        true
    }
}
