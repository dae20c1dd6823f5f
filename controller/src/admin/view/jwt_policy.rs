//! The status and table cells of a `JWTPolicy`.

use serde_json::json;

use super::{ObjectView, routes::condition_json};
use controller_model::kinds::policy_target::AttachedPolicy;
use controller_model::references::{self, conditions::Condition};
use controller_model::{Kind, Mesh, Name, ObjectKey};

pub(super) fn jwt_policy_view(mesh: &Mesh, name: &Name) -> Option<ObjectView> {
    let entry = mesh.jwt_policies().get(name)?;
    let spec = &entry.object.spec;
    let key = ObjectKey::new(Kind::JwtPolicy, name.clone());
    let problems = references::check(mesh, mesh, std::slice::from_ref(&key));
    let accepted = match problems.into_iter().next() {
        None => Condition::ok("Accepted"),
        Some(problem) => Condition::failed("Accepted", "Unfitting", problem.message),
    };
    let keys = mesh.keys_condition(&key)?;
    let conditions = [&accepted, &keys].map(|item| condition_json(item, entry.changed_at));
    let issuers: Vec<&str> = spec.issuers.iter().map(|item| &*item.issuer).collect();
    Some(ObjectView {
        cells: vec![
            ("target", spec.target_text()),
            ("issuers", issuers.join(",")),
            ("keys", keys.reason.to_owned()),
        ],
        wide: Vec::new(),
        status: json!({ "conditions": conditions }),
    })
}
