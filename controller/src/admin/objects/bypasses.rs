//! The warnings about a write that lets traffic get past a policy.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};

use super::documents::WritePlan;
use controller_capabilities::{Bypass, BypassFinder};
use controller_model::Mesh;

impl WritePlan {
    /// Returns a warning for each bypass that involves a written object, and for each that the
    /// write opens between other objects, for example by changing a Service's selector.
    pub(super) fn bypass_warnings(&self, before: &Mesh, after: &Mesh) -> Vec<String> {
        let written: BTreeMap<_, _> = self.objects.iter().map(|it| (&it.key, it)).collect();
        let namespaces = self.written_namespaces();
        let is_written = |namespace: &str| namespaces.contains(namespace);
        let known = LazyCell::new(|| {
            let mut known = BypassFinder::new(before).touching(is_written);
            known.sort_by(|a, b| a.identity().cmp(&b.identity()));
            known
        });
        let is_known = |bypass: &Bypass| {
            let position = known.binary_search_by(|it| it.identity().cmp(&bypass.identity()));
            position.is_ok()
        };
        let describe = |bypass: Bypass| {
            let text = bypass.describe(is_written);
            match written.get(&bypass.via).or(written.get(&bypass.policy)) {
                Some(parsed) => Some(
                    parsed
                        .problem(&bypass.path_in(&parsed.key), text)
                        .to_string(),
                ),
                None if is_known(&bypass) => None,
                None => Some(text),
            }
        };
        let finder = BypassFinder::new(after);
        let mut found = finder.touching(is_written);
        found.extend(written.keys().flat_map(|key| finder.replaced(before, key)));
        found.into_iter().filter_map(describe).collect()
    }

    /// Returns a warning for each policy that another displaces because of the write.
    pub(super) fn displacement_warnings(&self, before: &Mesh, after: &Mesh) -> Vec<String> {
        let written = Vec::from_iter(self.objects.iter().map(|it| &it.key));
        let find = |key| self.objects.iter().find(|it| it.key == key);
        let found = after.displaced_by(before, &written).into_iter();
        let warnings = found.map(|it| {
            let text = it.to_string();
            match find(it.loser).or_else(|| find(it.winner)) {
                Some(parsed) => parsed.problem("spec", text).to_string(),
                None => text,
            }
        });
        warnings.collect()
    }

    fn written_namespaces(&self) -> BTreeSet<&str> {
        let keys = self.objects.iter().map(|it| &it.key);
        keys.map(|key| key.name.namespace.as_str()).collect()
    }
}
