//! Checks that Maille's CRDs are up to date. Kubernetes silently drops fields that a CRD lacks.

use cli_charts::Chart;
use cli_core::failure::Outcome;
use cli_core::kubernetes::Kubernetes;
use cli_core::util::json::ValueExt;
use serde_json::Value;

use super::{CheckId, Finding};

/// A CRD's name, its expected definition, and the installed one.
type CrdState = (String, Value, Option<Value>);

pub(super) async fn finding(kubernetes: &Kubernetes) -> Outcome<Finding> {
    let mut kinds = Vec::new();
    // CRDs are cluster-scoped.
    for kind in Chart::crds().render(&Value::Null, "")? {
        let name = kind.object["metadata"]["name"].text();
        let path = format!("/apis/apiextensions.k8s.io/v1/customresourcedefinitions/{name}");
        let found = kubernetes.get(&path).await?;
        kinds.push((name.to_owned(), kind.object, found));
    }
    Ok(evaluate(&kinds))
}

/// Fails if a CRD is missing. An outdated one is a warning, because its known fields still work.
fn evaluate(kinds: &[CrdState]) -> Finding {
    let mut offenders = Vec::new();
    for (name, expected, found) in kinds {
        match found {
            None => offenders.push(format!("{name} (missing)")),
            Some(found) if !contains(&found["spec"]["versions"], &expected["spec"]["versions"]) => {
                offenders.push(format!("{name} (outdated)"));
            }
            Some(_) => {}
        }
    }
    let finding = Finding::from_offenders(
        CheckId::KindsCurrent,
        &offenders,
        "Maille's CRDs are up to date",
        "Kubernetes drops fields that the installed CRDs do not define; update them with `maille install --crds | kubectl apply -f -` or `helm upgrade --install maille-crds charts/maille-crds`",
    );
    if kinds.iter().any(|(_, _, found)| found.is_none()) {
        finding
    } else {
        finding.or_warning()
    }
}

/// Returns whether `found` includes `expected`. API server defaults and newer CRDs add more fields.
fn contains(found: &Value, expected: &Value) -> bool {
    match (found, expected) {
        (Value::Object(found), Value::Object(expected)) => {
            let mut expected = expected.iter();
            expected.all(|(key, expected)| {
                found
                    .get(key)
                    .is_some_and(|found| contains(found, expected))
            })
        }
        (Value::Array(found), Value::Array(expected)) => {
            let mut expected = expected.iter();
            expected.all(|expected| found.iter().any(|found| contains(found, expected)))
        }
        _ => found == expected,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_missing_or_outdated_crd_is_reported() {
        let kind =
            |fields: Value| json!({"spec": {"versions": [{"name": "v1", "fields": fields}]}});
        let check = |found: Option<Value>, passed: bool, warning: bool, word: &str| {
            let expected = kind(json!({"a": ["x", "y"], "b": {"type": "string"}}));
            let finding = evaluate(&[("one.maille.dev".to_owned(), expected, found)]);
            assert_eq!(
                (finding.passed(), finding.is_warning()),
                (passed, warning),
                "{finding:?}"
            );
            assert!(finding.detail.contains(word), "{finding:?}");
        };
        let filled = json!({"a": ["y", "x", "z"], "b": {"type": "string", "default": ""}, "c": 1});
        check(Some(kind(filled)), true, false, "are up to date");
        let old = kind(json!({"a": ["x", "y"]}));
        check(Some(old), true, true, "one.maille.dev (outdated)");
        let old = kind(json!({"a": ["x"], "b": {"type": "string"}}));
        check(Some(old), true, true, "one.maille.dev (outdated)");
        check(None, false, false, "one.maille.dev (missing)");
    }
}
