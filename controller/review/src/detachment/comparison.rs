//! The state of one comparison: the two meshes, their differences, and the losses found so far.

use std::collections::{BTreeMap, BTreeSet};

use crate::change::Change;
use controller_capabilities::servers::copies::is_copy;
use controller_model::{Kind, Mesh, Name, ObjectKey};

/// The limit on the steps of a comparison, most of which compare two matches. It suffices for a
/// thousand protected rules of one host, and takes a fraction of a second.
const MAX_STEPS: usize = 10_000_000;

/// A comparison of two meshes.
pub(super) struct Comparison<'a> {
    pub(super) change: &'a Change<'a>,
    pub(super) before: &'a Mesh,
    pub(super) after: &'a Mesh,
    /// The objects that differ.
    pub(super) objects: &'a BTreeSet<ObjectKey>,
    losses: BTreeMap<ObjectKey, String>,
    steps: usize,
}

impl<'a> Comparison<'a> {
    /// Starts a comparison that adds to `losses`.
    pub(super) fn new(change: &'a Change<'a>, losses: BTreeMap<ObjectKey, String>) -> Self {
        Self {
            change,
            before: change.before,
            after: change.after,
            objects: &change.affected.objects,
            losses,
            steps: 0,
        }
    }

    /// Returns the names of the objects of a kind that differ.
    pub(super) fn changed(&self, kind: Kind) -> Vec<Name> {
        let keys = self.objects.iter().filter(|key| key.kind() == kind);
        keys.map(|key| key.name.clone()).collect()
    }

    /// Returns whether an object differs on which Gateways of any namespace may depend.
    pub(super) fn may_change_gateways(&self) -> bool {
        self.objects.iter().any(|key| key.kind().is_gateway_kind())
    }

    /// Returns whether a further loss of a policy would be recorded.
    pub(super) fn is_watched(&self, policy: &ObjectKey) -> bool {
        !self.change.retargeted.contains(policy) && !self.losses.contains_key(policy)
    }

    /// Returns whether the policies that apply afterwards lack a policy and any copy of it.
    pub(super) fn loses(&mut self, policy: &ObjectKey, remaining: &[ObjectKey]) -> bool {
        /// The steps that take as long as parsing two policies.
        const PARSING_STEPS: usize = 200;
        if !self.is_watched(policy) || remaining.contains(policy) {
            return false;
        }
        let (before, after) = (self.before, self.after);
        let stands_in = |other: &ObjectKey| {
            let both = before.parsed(policy).zip(after.parsed(other));
            both.is_some_and(|(policy, other)| is_copy(&policy, &other))
        };
        let mut others = remaining.iter().filter(|it| it.kind() == policy.kind());
        !others.any(|it| !self.spend(PARSING_STEPS) || stands_in(it))
    }

    /// Records a loss, as the rest of a sentence whose subject is the policy.
    pub(super) fn record(&mut self, policy: &ObjectKey, text: String) {
        if self.is_watched(policy) {
            self.losses.insert(policy.clone(), text);
        }
    }

    /// Counts some steps, and returns whether they are within the limit.
    pub(super) fn spend(&mut self, steps: usize) -> bool {
        self.steps = self.steps.saturating_add(steps);
        !self.is_exhausted()
    }

    pub(super) const fn is_exhausted(&self) -> bool {
        self.steps > MAX_STEPS
    }

    pub(super) fn into_losses(self) -> BTreeMap<ObjectKey, String> {
        self.losses
    }
}
