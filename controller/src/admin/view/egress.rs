//! The status and table cells of an `ExternalService` and a `BackendTLSPolicy`.

use serde_json::{Value, json};

use super::{ObjectView, routes::condition_json};
use controller_model::kinds::backend_tls_policy::TrustedRoots;
use controller_model::policies::egress::ExternalTarget;
use controller_model::references::{conditions::Condition, egress::tls_policy_conditions};
use controller_model::{Mesh, Name};

pub(super) fn external_service_view(mesh: &Mesh, name: &Name) -> Option<ObjectView> {
    let entry = mesh.external_services().get(name)?;
    let spec = &entry.object.spec;
    let ports = spec.ports.iter().map(|port| {
        let protocol = json!(port.app_protocol);
        let text = format!("{}/{}", port.port, protocol.as_str().unwrap_or_default());
        match mesh.tls_policy(ExternalTarget { name, spec, port }) {
            Some(_) => format!("{text}->{}/tls", port.target()),
            None if port.target() != port.port => format!("{text}->{}", port.target()),
            None => text,
        }
    });
    let accepted = condition_json(&Condition::ok("Accepted"), entry.changed_at);
    Some(ObjectView {
        cells: vec![
            ("hosts", spec.hosts.join(",")),
            ("networks", spec.networks.join(",")),
            ("ports", ports.collect::<Vec<_>>().join(",")),
        ],
        wide: Vec::new(),
        status: json!({ "conditions": [accepted] }),
    })
}

pub(super) fn tls_policy_view(mesh: &Mesh, name: &Name) -> Option<ObjectView> {
    let entry = mesh.backend_tls_policies().get(name)?;
    let spec = &entry.object.spec;
    let targets = spec.target_refs.iter();
    let targets = targets.filter(|it| it.is_external() || it.is_service());
    let targets: Vec<&str> = targets.map(|target| target.name.as_str()).collect();
    let roots = match mesh.trusted_roots(&entry.object) {
        Ok(TrustedRoots::System) => "system".to_owned(),
        Ok(TrustedRoots::Pinned(roots)) => format!("{} pinned", roots.len()),
        Err(_) => "none".to_owned(),
    };
    let conditions: Vec<Value> = tls_policy_conditions(mesh, name, None)
        .iter()
        .map(|condition| condition_json(condition, entry.changed_at))
        .collect();
    Some(ObjectView {
        cells: vec![
            ("targets", targets.join(",")),
            ("hostname", spec.validation.hostname.clone()),
            ("roots", roots),
        ],
        wide: Vec::new(),
        status: json!({ "conditions": conditions }),
    })
}
