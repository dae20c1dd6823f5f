//! Cross-field validation of `TLSRoute`.

use super::{ObjectValidator, items, tcp_route::check_rules};
use crate::kinds::TlsRouteSpec;

pub(super) fn check(spec: &TlsRouteSpec, validator: &mut ObjectValidator<'_>) {
    let mut parents = spec.parent_refs.iter();
    if spec.hostnames.is_empty() && parents.any(|parent| !parent.kind.has_listeners()) {
        let message = "a route of a Service needs server names; add at least one";
        validator.error("spec.hostnames", message);
    }
    validator.reject_duplicates(items("spec", "hostnames", &spec.hostnames), "name");
    check_rules(&spec.rules, validator);
}
