//! The status and table cells of an `HTTPPolicy`.

use serde_json::json;

use super::{ObjectView, routes::condition_json};
use controller_model::references::{self, conditions::Condition};
use controller_model::{Kind, Mesh, Name, ObjectKey};

pub(super) fn http_policy_view(mesh: &Mesh, name: &Name) -> Option<ObjectView> {
    let entry = mesh.http_policies().get(name)?;
    let spec = &entry.object.spec;
    let key = ObjectKey::new(Kind::HttpPolicy, name.clone());
    let accepted = match references::check(mesh, mesh, &[key]).into_iter().next() {
        None => Condition::ok("Accepted"),
        Some(problem) => Condition::failed("Accepted", "Unfitting", problem.message),
    };
    let fields = json!(spec);
    let names = fields.as_object()?.keys().map(String::as_str);
    let settings: Vec<&str> = names.filter(|name| *name != "targetRef").collect();
    Some(ObjectView {
        cells: vec![
            ("target", spec.target_ref.to_string()),
            ("settings", settings.join(",")),
        ],
        wide: Vec::new(),
        status: json!({ "conditions": [condition_json(&accepted, entry.changed_at)] }),
    })
}
