//! Finds the pod templates of a Kubernetes object of any kind, for both forms of injection.

use serde_json::Value;

/// Fields that may quote a pod template without creating pods. `rules` holds the patterns of
/// admission policies.
const NOT_SEARCHED: [&str; 3] = ["metadata", "status", "rules"];

/// The keys and list indices that lead from an object to a value.
pub type Path = Vec<String>;

/// Returns the path of every pod template in an object. For a pod, the path is empty.
///
/// A pod template is a field named `template` or `…Template` that has `spec.containers`.
pub fn find(object: &Value) -> Vec<Path> {
    if object["kind"] == "Pod" {
        return vec![Path::new()];
    }
    let mut found = Vec::new();
    search(object, &mut Path::new(), &mut found);
    found
}

/// Converts a path to a JSON pointer (RFC 6901).
pub fn pointer(path: &[String]) -> String {
    let escape = |step: &String| step.replace('~', "~0").replace('/', "~1");
    path.iter()
        .flat_map(|step| ["/".to_owned(), escape(step)])
        .collect()
}

fn search(value: &Value, path: &mut Path, found: &mut Vec<Path>) {
    let fields = value.as_object().into_iter().flatten();
    let fields = fields.map(|(name, child)| (name.clone(), child));
    let items = value.as_array().into_iter().flatten().enumerate();
    let items = items.map(|(index, child)| (index.to_string(), child));
    for (name, child) in fields.chain(items) {
        if NOT_SEARCHED.contains(&name.as_str()) {
            continue;
        }
        let is_template = name == "template" || name.ends_with("Template");
        path.push(name);
        if is_template && child["spec"]["containers"].is_array() {
            found.push(path.clone());
        } else {
            search(child, path, found);
        }
        path.pop();
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn templates_are_found_at_any_depth() {
        let check = |object: Value, expected: &[&str]| {
            let found: Vec<String> = find(&object).iter().map(|path| pointer(path)).collect();
            assert_eq!(found, expected, "{object}");
        };
        let pod = json!({"spec": {"containers": []}});
        check(json!({"kind": "Pod"}), &[""]);
        check(json!({"spec": {"template": pod}}), &["/spec/template"]);
        check(
            json!({"spec": {"jobs": [{"template": {"spec": {"template": pod}}}], "podTemplate": pod}}),
            &["/spec/jobs/0/template/spec/template", "/spec/podTemplate"],
        );
        check(
            json!({"spec": {"template": {"spec": {}}, "example": pod}}),
            &[],
        );
        check(
            json!({"spec": {"rules": [{"template": pod}]}, "status": {"template": pod}}),
            &[],
        );
    }
}
