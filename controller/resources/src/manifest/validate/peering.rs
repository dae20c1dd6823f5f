//! Cross-field validation of `Peering`.

use crate::kinds::PeeringSpec;
use crate::kinds::fields::validator::{ObjectValidator, items};

/// The limit on each list of addresses, all of which are tried at once.
const MAX_ADDRESSES: usize = 16;

pub(super) fn check(spec: &PeeringSpec, validator: &mut ObjectValidator<'_>) {
    super::warn_about_pem(&spec.roots, "spec.roots", validator);
    let roots = spec.root_certificates();
    let is_authority = |der: &bytes::Bytes| {
        x509_parser::parse_x509_certificate(der).is_ok_and(|(_, parsed)| parsed.is_ca())
    };
    if roots.is_empty() || !roots.iter().all(is_authority) {
        let message = "expected the other mesh's root certificates in PEM; `maille peering manifest` prints them there";
        validator.error("spec.roots", message);
    }
    if spec.controllers.is_empty() == spec.gateways.is_empty() {
        let message = "set either `controllers`, on a flat network, or `gateways`";
        validator.error("spec", message);
    }
    for (field, addresses) in [
        ("controllers", &spec.controllers),
        ("gateways", &spec.gateways),
    ] {
        validator.reject_duplicates(items("spec", field, addresses), "address");
        if addresses.len() > MAX_ADDRESSES {
            let message = format!("at most {MAX_ADDRESSES} addresses are allowed; use a DNS name");
            validator.error(format!("spec.{field}"), message);
        }
    }
    if !spec.gateways.is_empty() && !spec.networks.is_empty() {
        let message = "endpoints behind `gateways` are never dialled directly; remove this field";
        validator.error("spec.networks", message);
    }
    if spec.connect_timeout().is_zero() {
        validator.error("spec.connectTimeout", "must be at least 1ms");
    }
}
