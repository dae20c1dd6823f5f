//! Finds the stored objects that cannot work as written, from their status.

use rustls_pki_types::CertificateDer;
use serde_json::Value;
use xds_api::generated::maille::v1 as api;

use super::object_view;
use controller_capabilities::{Audience, unusable_authentication};
use controller_core::identity::now;
use controller_model::kinds::backend_tls_policy::{BackendTlsPolicy, TrustedRoots};
use controller_model::references;
use controller_model::{AnyObject, Kind, Mesh, ObjectKey, gateway::Resolver};

/// Returns the most serious fault of each visible object. Those that fail traffic are first.
pub(in crate::admin) fn object_faults(
    mesh: &Mesh,
    is_visible: impl Fn(&ObjectKey) -> bool,
) -> Vec<api::ObjectFault> {
    let (audience, gateways) = (Audience::new(mesh), &mut Resolver::new(mesh));
    let mut faults = Vec::new();
    // Services and Workloads are many, and other checks cover their health.
    let kinds = Kind::ALL.into_iter();
    for kind in kinds.filter(|kind| !matches!(kind, Kind::Service | Kind::Workload)) {
        for (name, stored) in mesh.list_stored(kind) {
            let key = ObjectKey::new(kind, name.clone());
            let object = mesh.parsed(&key);
            if !is_visible(&key)
                || object
                    .as_ref()
                    .is_some_and(|it| audience.foreign_parent(it).is_some())
            {
                continue;
            }
            let conflict = mesh.conflicted_condition(&key);
            let mut found = Vec::from_iter(conflict.map(|it| (true, it.message)));
            if let Some(view) = object_view(gateways, kind, name, stored) {
                collect_faults(kind, &view.status, &mut found);
            }
            if let Some(AnyObject::BackendTlsPolicy(policy)) = object.as_ref() {
                found.extend(expired_certificate(mesh, policy).map(|text| (true, text.to_owned())));
            }
            if matches!(kind, Kind::Gateway | Kind::ListenerSet)
                && let Some(gateway) = gateways.gateway_of(&key)
            {
                let listeners = gateway.listeners_of(&key).iter();
                let outages = listeners.clone().filter_map(|it| it.outage());
                // One tenant's ListenerSet does not fail the check of the whole mesh.
                found.splice(..0, outages.map(|text| (kind == Kind::Gateway, text)));
                let problems = listeners.filter_map(|it| it.certificate_problem(now()));
                found.extend(problems.map(|it| (it.fails_traffic, it.message)));
            }
            let unusable = object
                .as_ref()
                .and_then(|it| unusable_authentication(mesh, it));
            found.extend(unusable.map(|(_, text)| (true, text)));
            let effective = object.and_then(|it| audience.effective(&it, true));
            found.extend(effective.map(|condition| (false, condition.message)));
            let worst = found.into_iter().min_by_key(|(fails, _)| !fails);
            faults.extend(worst.map(|(fails_traffic, message)| api::ObjectFault {
                object: key.to_string(),
                fails_traffic,
                message,
            }));
        }
    }
    for name in mesh.workloads().keys() {
        let key = ObjectKey::new(Kind::Workload, name.clone());
        let missing = references::dangling_upstreams(mesh, name).into_iter();
        let missing = missing.take(1).filter(|_| is_visible(&key));
        faults.extend(missing.map(|message| api::ObjectFault {
            object: key.to_string(),
            fails_traffic: false,
            message,
        }));
    }
    faults.sort_by_key(|fault| !fault.fails_traffic);
    faults
}

fn expired_certificate(mesh: &Mesh, policy: &BackendTlsPolicy) -> Option<&'static str> {
    let has_expired = |der: &CertificateDer<'_>| {
        let parsed = x509_parser::parse_x509_certificate(der);
        parsed.is_ok_and(|(_, it)| it.validity().not_after.timestamp() < now())
    };
    let client = mesh.client_certificate(policy).ok().flatten();
    if client.is_some_and(|it| it.spec().chain().first().is_some_and(has_expired)) {
        return Some("its client certificate has expired; renew the Secret");
    }
    let TrustedRoots::Pinned(roots) = mesh.trusted_roots(policy).ok()? else {
        return None;
    };
    let text = "all its trusted certificates have expired; replace them";
    roots.iter().all(has_expired).then_some(text)
}

/// Adds the message of each condition that reports a fault, at any depth of a status, and whether
/// a policy fails all requests because of it. Routes often lack a backend during a deployment.
fn collect_faults(kind: Kind, status: &Value, found: &mut Vec<(bool, String)>) {
    let text = |field: &str| status[field].as_str().unwrap_or_default();
    let fails_traffic = match (text("type"), text("status"), text("reason")) {
        // Another controller's object.
        ("Accepted", "False", "Pending") => None,
        ("KeysReady", "False", reason) => Some(reason != "RefreshFailed"),
        ("CertificateReady", "False", reason) => Some(reason == "OrderFailed"),
        ("ResolvedRefs", "False", _) => Some(kind == Kind::BackendTlsPolicy),
        ("Connected", "False", reason) => Some(reason == "LinkDown"),
        ("Valid" | "Ready" | "FailoverReady" | "Confirmed", "False", _)
        | ("Conflict", "True", _) => Some(false),
        ("Accepted", "False", _) | ("PartiallyInvalid" | "Degraded", "True", _) => Some(false),
        _ => None,
    };
    found.extend(fails_traffic.map(|fails| (fails, text("message").to_owned())));
    match status {
        Value::Array(items) => items.iter().for_each(|it| collect_faults(kind, it, found)),
        Value::Object(fields) => fields
            .values()
            .for_each(|it| collect_faults(kind, it, found)),
        _ => {}
    }
}
