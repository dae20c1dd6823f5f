//! References from other namespaces. They do not block the owner's write, because any editor can
//! create one. They dangle instead: their traffic fails, and their status says why.

use std::collections::BTreeSet;

use super::{lookup, references_to};
use crate::apply::replay::OldRule;
use crate::policies::egress::service_name;
use crate::{Kind, Mesh, Name, ObjectKey};

/// Returns whether a reference keeps its target from being deleted, or from losing a port.
pub(super) fn may_block(mesh: &Mesh, referrer: &ObjectKey, target: &ObjectKey) -> bool {
    referrer.name.namespace == target.name.namespace
        || mesh.follows(OldRule::ForeignReferencesBlock)
}

/// Returns a warning if the change of an object leaves references from other namespaces dangling.
/// It names none of them, because the writer may be unable to view them.
pub fn warning([before, after]: [&Mesh; 2], key: &ObjectKey) -> Option<String> {
    let service = match key.kind() {
        Kind::Service => key.name.clone(),
        Kind::ExternalService => service_name(&key.name),
        _ => return None,
    };
    let ports = &before.service(&service)?.ports;
    let is_broken = after
        .service(&service)
        .is_none_or(|spec| spec.ports != *ports)
        && !dangling(after, &service).is_subset(&dangling(before, &service));
    is_broken.then(|| {
        format!(
            "objects in other namespaces refer to {key}, or to a port that it loses, so their traffic to it fails; `maille check` lists those that you may view"
        )
    })
}

/// Returns the referrer and the field of each foreign reference that does not resolve.
fn dangling<'a>(mesh: &'a Mesh, service: &Name) -> BTreeSet<(&'a ObjectKey, String)> {
    let mut found = BTreeSet::new();
    for (referrer, reference) in references_to(mesh, service) {
        if referrer.name.namespace != service.namespace
            && lookup(mesh, &reference, &mut false).is_err()
        {
            found.insert((referrer, reference.path));
        }
    }
    found
}
