//! Cross-field validation of `TLSRoute`.

use super::{ObjectValidator, items, tcp_route::check_rules};
use crate::model::kinds::TlsRouteSpec;

pub(super) fn check(spec: &TlsRouteSpec, validator: &mut ObjectValidator<'_>) {
    validator.reject_duplicates(items("spec", "hostnames", &spec.hostnames), "name");
    check_rules(&spec.rules, validator);
}
