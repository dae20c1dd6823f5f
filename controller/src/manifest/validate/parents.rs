//! Validation of `parentRefs` for every route kind.

use std::collections::BTreeMap;

use super::ObjectValidator;
use crate::model::kinds::http_route::ParentRef;

/// Reports duplicate parents, and a port that another parent already covers.
pub(super) fn check(parents: &[ParentRef], namespace: &str, validator: &mut ObjectValidator<'_>) {
    let service = |parent: &ParentRef| {
        let namespace = parent.namespace.as_deref().unwrap_or(namespace);
        (namespace.to_owned(), parent.name.clone())
    };
    let numbered = || parents.iter().enumerate();
    validator.reject_duplicates(
        numbered().map(|(index, parent)| {
            let key = (service(parent), parent.port, parent.section_name.clone());
            (format!("spec.parentRefs[{index}]"), key)
        }),
        "parent",
    );
    let covers_all_ports =
        |parent: &ParentRef| parent.port.is_none() && parent.section_name.is_none();
    let all_ports: BTreeMap<_, usize> = numbered()
        .filter(|(_, parent)| covers_all_ports(parent))
        .map(|(index, parent)| (service(parent), index))
        .collect();
    for (index, parent) in numbered().filter(|(_, parent)| !covers_all_ports(parent)) {
        if let Some(other) = all_ports.get(&service(parent)) {
            let message = format!(
                "spec.parentRefs[{other}] already covers all ports of Service {}; remove one of the two",
                parent.name
            );
            validator.error(format!("spec.parentRefs[{index}]"), message);
        }
    }
}
