//! Kinds, fields and values that need a higher feature level than the oldest that is served.
//!
//! An older controller rejects an object with such a field while a newer one accepts it, so
//! replicas would diverge. No committed object may therefore have the field until the mesh is at
//! its level. The log of an earlier release never has such an object, so replay needs no gate.

use serde_json::Value;

use super::{AnyObject, Kind};

struct GatedField {
    kind: Kind,
    /// The dotted path from the object's root, which passes through lists. `spec` gates the kind.
    path: &'static str,
    /// The first level at which every controller supports the field.
    level: u32,
    /// A test for the new values of an older field. `None` if the whole field is new.
    new_values: Option<fn(&Value) -> bool>,
}

/// Each release adds its new fields, and removes those of the oldest level that it serves.
const FIELDS: &[GatedField] = &[
    new_field(Kind::AuthorizationPolicy, "spec.namespaceSelector", 6),
    new_field(Kind::ExternalService, "spec.gateway", 6),
    new_field(Kind::GatewayParameters, "spec.image", 6),
    new_field(Kind::GatewayParameters, "spec.loadBalancerClass", 6),
    new_field(Kind::GatewayParameters, "spec.loadBalancerSourceRanges", 6),
    new_field(Kind::GatewayParameters, "spec.priorityClassName", 6),
    new_field(Kind::MeshSettings, "spec.accessLog.fields", 6),
    new_field(Kind::MeshSettings, "spec.accessLog.headers", 6),
    new_field(Kind::MeshSettings, "spec.accessLog.outbound", 6),
    new_field(Kind::MeshSettings, "spec.metrics", 6),
    new_field(Kind::MeshSettings, "spec.mtls.overrides.allNamespaces", 6),
    new_field(Kind::TrafficPolicy, "spec.closeConnections", 6),
    new_field(Kind::Workload, "spec.group", 6),
];

const fn new_field(kind: Kind, path: &'static str, level: u32) -> GatedField {
    GatedField {
        kind,
        path,
        level,
        new_values: None,
    }
}

/// Returns the fields that `level` does not support.
fn fields_after(kind: Kind, level: u32) -> impl Iterator<Item = &'static GatedField> {
    let fields = FIELDS.iter();
    #[cfg(any(test, feature = "testing"))]
    let fields = fields.chain(TEST_FIELDS);
    fields.filter(move |field| field.kind == kind && field.level > level)
}

/// Labels that tests treat as fields of this release's level and of the next.
#[cfg(any(test, feature = "testing"))]
const TEST_FIELDS: &[GatedField] = {
    use xds_api::node::LEVEL;
    const NEXT: &str = "metadata.labels.maille-test-next-level";
    &[
        new_field(
            Kind::RateLimitPolicy,
            "metadata.labels.maille-test-this-level",
            LEVEL,
        ),
        new_field(Kind::Service, NEXT, LEVEL + 1),
        new_field(Kind::Workload, NEXT, LEVEL + 1),
    ]
};

/// Returns the path and level of a field in the object's JSON that `level` does not support.
pub fn unsupported_field(kind: Kind, json: &str, level: u32) -> Option<(&'static str, u32)> {
    let mut fields = fields_after(kind, level).peekable();
    // Usually no field is gated, so skip parsing.
    fields.peek()?;
    let object: Value = serde_json::from_str(json).ok()?;
    let field =
        fields.find(|field| has_path(&object, field.path, field.new_values.unwrap_or(|_| true)))?;
    Some((field.path, field.level))
}

/// Returns whether a field at `path` is present and passes a test.
fn has_path(value: &Value, path: &str, test: fn(&Value) -> bool) -> bool {
    match (value, path.split_once('.')) {
        (Value::Array(items), _) => items.iter().any(|item| has_path(item, path, test)),
        // The keys of a Secret have dots.
        _ if value.get(path).is_some() => test(&value[path]),
        (_, None) => false,
        (_, Some((name, rest))) => value.get(name).is_some_and(|it| has_path(it, rest, test)),
    }
}

/// Returns the object's JSON without the fields that `level` does not support, or `None` if it has
/// none.
pub fn downgrade(kind: Kind, json: &str, level: u32) -> Option<String> {
    unsupported_field(kind, json, level)?;
    let mut object: Value = serde_json::from_str(json).ok()?;
    for field in fields_after(kind, level).filter(|field| field.new_values.is_none()) {
        remove_path(&mut object, field.path);
    }
    let object = AnyObject::from_json(kind, &object.to_string()).ok()?;
    Some(object.to_json())
}

/// Removes the field at `path`, and returns whether it was present.
fn remove_path(value: &mut Value, path: &str) -> bool {
    match (value, path.split_once('.')) {
        (Value::Array(items), _) => {
            let removed = items.iter_mut().map(|item| remove_path(item, path));
            removed.fold(false, |any, removed| any | removed)
        }
        (Value::Object(fields), _) if fields.contains_key(path) => fields.remove(path).is_some(),
        (Value::Object(fields), Some((name, rest))) => fields
            .get_mut(name)
            .is_some_and(|inner| remove_path(inner, rest)),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_field_is_found_in_every_item_of_a_list() {
        let check = |path: &str, is_present: bool, remaining: Value| {
            let mut object =
                json!({"spec": {"ports": [{"port": 1}, {"port": 2, "note": ""}, {"note": "a"}]}});
            assert_eq!(has_path(&object, path, |_| true), is_present, "{path}");
            assert!(!has_path(&object, path, Value::is_null), "{path}");
            assert_eq!(remove_path(&mut object, path), is_present, "{path}");
            assert_eq!(object["spec"], remaining, "{path}");
        };
        let original = json!({"ports": [{"port": 1}, {"port": 2, "note": ""}, {"note": "a"}]});
        check(
            "spec.ports.note",
            true,
            json!({"ports": [{"port": 1}, {"port": 2}, {}]}),
        );
        check("spec.ports", true, json!({}));
        check("spec.note", false, original.clone());
        check("spec.ports.port.note", false, original);
    }
}
