//! Fits generated objects to the CRDs of Gateway API's standard channel.

use serde_json::{Value, json};

use super::manifest::{GATEWAY_API, MAILLE};

/// The fields of a rule that only the experimental CRDs have. An `HTTPPolicy` has them too.
const EXPERIMENTAL_FIELDS: [&str; 2] = ["retry", "sessionPersistence"];
/// The CRDs' limits on the headers of one action of a filter, and on the length of a path match.
const MAX_HEADERS: usize = 16;
const MAX_PATH_BYTES: usize = 1024;

/// Moves the experimental fields of each route into `HTTPPolicy` objects, which precede the route.
///
/// # Errors
/// If a route exceeds a limit of the CRDs. The message names the limit.
pub fn for_standard_crds(objects: &[Value]) -> Result<Vec<Value>, String> {
    let mut out = Vec::new();
    for mut object in objects.iter().cloned() {
        let (metadata, is_route) = (object["metadata"].clone(), object["kind"] == "HTTPRoute");
        let rules = object
            .pointer_mut("/spec/rules")
            .and_then(Value::as_array_mut);
        for (index, rule) in rules.filter(|_| is_route).into_iter().flatten().enumerate() {
            check_limits(rule)?;
            let take = |field: &str| Some((field.to_owned(), rule.as_object_mut()?.remove(field)?));
            let fields =
                serde_json::Map::from_iter(EXPERIMENTAL_FIELDS.into_iter().filter_map(take));
            if !fields.is_empty() {
                rule["name"] = json!(index.to_string());
                out.push(rule_policy(&metadata, index, fields.into()));
            }
        }
        out.push(object);
    }
    Ok(out)
}

fn rule_policy(route: &Value, index: usize, mut spec: Value) -> Value {
    let (name, mut metadata) = (route["name"].as_str().unwrap_or_default(), route.clone());
    metadata["name"] = json!(format!("{name}-{index}"));
    // The route's label chooses the retried methods, and has no effect on a policy.
    if let Some(fields) = metadata.as_object_mut() {
        fields.remove("labels");
    }
    spec["targetRef"] = json!({
        "group": GATEWAY_API, "kind": "HTTPRoute", "name": name, "sectionName": index.to_string(),
    });
    let version = format!("{MAILLE}/v1alpha1");
    json!({"apiVersion": version, "kind": "HTTPPolicy", "metadata": metadata, "spec": spec})
}

fn check_limits(rule: &Value) -> Result<(), String> {
    let items = |field: &str| rule[field].as_array().into_iter().flatten();
    let has_too_many = |filter: &Value| {
        let actions = filter["responseHeaderModifier"]
            .as_object()
            .into_iter()
            .flatten();
        actions
            .into_iter()
            .any(|(_, headers)| !headers[MAX_HEADERS].is_null())
    };
    let mut paths = items("matches").filter_map(|it| it["path"]["value"].as_str());
    if items("filters").any(has_too_many) {
        Err(format!(
            "a route can set only {MAX_HEADERS} response headers"
        ))
    } else if paths.any(|it| it.len() > MAX_PATH_BYTES) {
        Err(format!(
            "the path of a route can have only {MAX_PATH_BYTES} bytes"
        ))
    } else {
        Ok(())
    }
}
