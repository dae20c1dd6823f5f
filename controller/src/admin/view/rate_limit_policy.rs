//! The status and table cells of a `RateLimitPolicy`.

use serde_json::json;

use super::{ObjectView, routes::condition_json};
use controller_model::kinds::policy_target::AttachedPolicy;
use controller_model::kinds::rate_limit_policy::{KeyedLimit, RateUnit};
use controller_model::references::{self, conditions::Condition};
use controller_model::{Kind, Mesh, Name, ObjectKey};

pub(super) fn rate_limit_policy_view(mesh: &Mesh, name: &Name) -> Option<ObjectView> {
    let entry = mesh.rate_limit_policies().get(name)?;
    let spec = &entry.object.spec;
    let key = ObjectKey::new(Kind::RateLimitPolicy, name.clone());
    let accepted = match references::check(mesh, mesh, &[key]).into_iter().next() {
        None => Condition::ok("Accepted"),
        Some(problem) => Condition::failed("Accepted", "Unfitting", problem.message),
    };
    let total = spec.total.map(|total| rate(total.requests, total.unit));
    let keyed: Vec<String> = spec.per_key.iter().map(keyed_text).collect();
    let mode = if spec.audit { "audit" } else { "enforce" };
    Some(ObjectView {
        cells: vec![
            ("target", spec.target_text()),
            ("scope", format!("{:?}", spec.scope)),
            ("total", total.unwrap_or_default()),
            ("per-key", keyed.join(",")),
            ("mode", mode.to_owned()),
        ],
        wide: Vec::new(),
        status: json!({ "conditions": [condition_json(&accepted, entry.changed_at)] }),
    })
}

fn keyed_text(limit: &KeyedLimit) -> String {
    let name = limit.header.clone().or_else(|| limit.claim.clone());
    let name = name.unwrap_or_else(|| format!("{:?}", limit.key));
    format!("{name}={}", rate(limit.requests, limit.unit))
}

fn rate(requests: u32, unit: RateUnit) -> String {
    let unit = match unit {
        RateUnit::Second => "s",
        RateUnit::Minute => "min",
        RateUnit::Hour => "h",
    };
    format!("{requests}/{unit}")
}
