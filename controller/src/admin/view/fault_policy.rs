//! The status and table cells of a `FaultPolicy`.

use serde_json::{Value, json};

use super::{ObjectView, routes::condition_json};
use controller_model::kinds::fault_policy::AbortFault;
use controller_model::references::{self, conditions::Condition};
use controller_model::{Kind, Mesh, Name, ObjectKey};

pub(super) fn fault_policy_view(mesh: &Mesh, name: &Name) -> Option<ObjectView> {
    let entry = mesh.fault_policies().get(name)?;
    let spec = &entry.object.spec;
    let key = ObjectKey::new(Kind::FaultPolicy, name.clone());
    let problems = references::check(mesh, mesh, std::slice::from_ref(&key));
    let accepted = match problems.into_iter().next() {
        None => Condition::ok("Accepted"),
        Some(problem) => Condition::failed("Accepted", "Unfitting", problem.message),
    };
    let conditions: Vec<Value> = std::iter::once(accepted)
        .chain(mesh.expired_condition(&key))
        .map(|condition| condition_json(&condition, entry.changed_at))
        .collect();
    let delay = spec.delay;
    let delay = delay.map(|delay| format!("{}% {}", delay.percent, delay.duration));
    let reset = spec.reset.map(|reset| format!("{}% reset", reset.percent));
    let failure = spec.abort.map(abort_text).or(reset);
    let headers: Vec<&str> = spec.headers.iter().map(|header| &*header.name).collect();
    let expires = if mesh.is_fault_expired(spec) {
        "expired"
    } else {
        spec.expires_at.as_deref().unwrap_or("never")
    };
    Some(ObjectView {
        cells: vec![
            ("target", spec.target_ref.to_string()),
            ("headers", headers.join(",")),
            ("delay", delay.unwrap_or_default()),
            ("failure", failure.unwrap_or_default()),
            ("expires", expires.to_owned()),
        ],
        wide: Vec::new(),
        status: json!({ "conditions": conditions }),
    })
}

fn abort_text(abort: AbortFault) -> String {
    let status = match abort.grpc_status {
        Some(status) => format!("gRPC {}", json!(status).as_str().unwrap_or_default()),
        None => format!("HTTP {}", abort.http_status.unwrap_or_default()),
    };
    format!("{}% {status}", abort.percent)
}
