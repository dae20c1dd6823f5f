//! The status and table cells of an `ExternalAuthPolicy` and of a `BasicAuthPolicy`.

use serde_json::{Value, json};

use super::{ObjectView, routes::condition_json};
use controller_model::kinds::policy_target::AttachedPolicy;
use controller_model::references::{self, conditions::Condition};
use controller_model::{Kind, Mesh, Name, ObjectKey};

pub(super) fn external_view(mesh: &Mesh, name: &Name) -> Option<ObjectView> {
    let spec = &mesh.external_auth_policies().get(name)?.object.spec;
    let authorizer = match &spec.backend_ref {
        Some(backend) => format!("{}:{}", backend.service(name), backend.port),
        None => "the request's host".to_owned(),
    };
    Some(ObjectView {
        cells: vec![
            ("target", spec.target_text()),
            ("authorizer", authorizer),
            ("protocol", format!("{:?}", spec.protocol).to_uppercase()),
        ],
        wide: Vec::new(),
        status: status(mesh, ObjectKey::new(Kind::ExternalAuthPolicy, name.clone()))?,
    })
}

pub(super) fn basic_view(mesh: &Mesh, name: &Name) -> Option<ObjectView> {
    let spec = &mesh.basic_auth_policies().get(name)?.object.spec;
    Some(ObjectView {
        cells: vec![
            ("target", spec.target_ref.to_string()),
            ("secret", spec.secret_ref.name.clone()),
        ],
        wide: Vec::new(),
        status: status(mesh, ObjectKey::new(Kind::BasicAuthPolicy, name.clone()))?,
    })
}

fn status(mesh: &Mesh, key: ObjectKey) -> Option<Value> {
    let changed_at = mesh.stored(&key)?.changed_at;
    let accepted = match references::check(mesh, mesh, &[key]).into_iter().next() {
        None => Condition::ok("Accepted"),
        Some(problem) => Condition::failed("Accepted", "Unfitting", problem.message),
    };
    Some(json!({ "conditions": [condition_json(&accepted, changed_at)] }))
}
