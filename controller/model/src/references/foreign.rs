//! References from other namespaces. They do not block the owner's write, because any editor can
//! create one. They dangle instead: their traffic fails, and their status says why.

use std::collections::{BTreeMap, BTreeSet};

use xds_api::node::PROTECTION_LEVEL;

use super::{all_references, lookup};
use crate::policies::egress::service_name;
use crate::{Kind, Mesh, Name, ObjectKey};

/// Returns whether a reference keeps its target from being deleted, or from losing a port.
pub(super) fn may_block(mesh: &Mesh, referrer: &ObjectKey, target: &ObjectKey) -> bool {
    mesh.level() < PROTECTION_LEVEL || referrer.name.namespace == target.name.namespace
}

/// Returns a warning for each of the `written` objects whose change leaves references from other
/// namespaces dangling. It names none of them, because the writer may be unable to view them.
pub fn warnings<'a>(
    [before, after]: [&Mesh; 2],
    written: impl Iterator<Item = &'a ObjectKey>,
) -> Vec<String> {
    let services = written.filter_map(|key| match key.kind() {
        Kind::Service => Some((key.name.clone(), key)),
        Kind::ExternalService => Some((service_name(&key.name), key)),
        _ => None,
    });
    let has_other_ports = |service: &Name| {
        let [old, new] = [before, after].map(|mesh| mesh.service(service).map(|it| &it.ports));
        old.is_some() && old != new
    };
    let changed: BTreeMap<Name, &ObjectKey> =
        services.filter(|(name, _)| has_other_ports(name)).collect();
    if changed.is_empty() {
        return Vec::new();
    }
    let [known, found] = [before, after].map(|mesh| dangling(mesh, &changed));
    let targets: BTreeSet<&ObjectKey> = found.difference(&known).map(|it| it.0).collect();
    let warning = |key: &ObjectKey| {
        format!(
            "objects in other namespaces refer to {key}, or to a port that it loses, so their traffic to it fails; `maille check` lists those that you may view"
        )
    };
    targets.into_iter().map(warning).collect()
}

/// Returns the target, the referrer and the field of each foreign reference that does not resolve.
fn dangling<'a>(
    mesh: &Mesh,
    targets: &BTreeMap<Name, &'a ObjectKey>,
) -> BTreeSet<(&'a ObjectKey, ObjectKey, String)> {
    let found = all_references(mesh).filter_map(|(referrer, reference)| {
        let target = *targets.get(&reference.service)?;
        let is_dangling = referrer.name.namespace != target.name.namespace
            && lookup(mesh, &reference, &mut false).is_err();
        is_dangling.then_some((target, referrer, reference.path))
    });
    found.collect()
}
