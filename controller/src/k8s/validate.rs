//! What is said of an object before Kubernetes takes it. Pure.
//!
//! Our own kinds are refused where they cannot be read. A route may be others' affair too, and Gateway API wants a `status` for what a mesh cannot do:
//! it is refused only where it is the mesh's alone and says nothing that the mesh could keep, and warned of else.

use kube::api::DynamicObject;
use serde::Deserialize;
use serde_json::Value;

use super::reference_grant::Grants;
use super::resource_index;
use super::routes::{self, Route};
use super::versions;
use crate::capabilities;
use crate::manifest::{Problem, value};
use crate::model::limits::OBJECT_BYTES;
use crate::model::{AnyObject, Kind, State, Writer};

/// What is wrong with an object; each text begins with the field's path.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Validation {
    /// Where there is one, the object is refused.
    pub errors: Vec<String>,
    /// What is told to whoever writes it.
    pub warnings: Vec<String>,
}

/// Looks at an object as an `AdmissionReview` has it. What is of no kind of the mesh's has nothing wrong with it.
pub fn validate(object: &Value, state: &State) -> Validation {
    let version = object["apiVersion"].as_str().unwrap_or_default();
    let kind = Kind::ALL
        .into_iter()
        .find(|kind| object["kind"] == kind.name() && versions::reads(*kind, version));
    let Some(kind) = kind.filter(|kind| *kind != Kind::Service) else {
        return Validation::default();
    };
    let Ok(object) = DynamicObject::deserialize(object) else {
        return Validation::default();
    };
    let key = resource_index::key(kind, &object.metadata);
    let metadata = resource_index::metadata(&key, &object.metadata);
    let spec = &object.data["spec"];
    let is_meant = !kind.is_route() || routes::services(spec).next().is_some();
    let size = spec.to_string().len();
    if is_meant && size > OBJECT_BYTES {
        return Validation {
            warnings: vec![format!("spec: {}", resource_index::too_large(size))],
            ..Validation::default()
        };
    }
    let mut told = match kind {
        kind if kind.is_route() => match routes::read(kind, &metadata, spec, &Grants::default()) {
            Route::Foreign => return Validation::default(),
            Route::Unknown => Validation::default(),
            Route::Taken(object) => {
                let mut warnings = routes::refusals(&object);
                warnings.extend(otherwise(state, &object));
                Validation {
                    warnings,
                    ..Validation::default()
                }
            }
            Route::Refused(problems) if is_ours_alone(spec) => Validation {
                errors: texts(&problems),
                ..Validation::default()
            },
            Route::Refused(problems) => Validation {
                warnings: texts(&problems),
                ..Validation::default()
            },
        },
        _ => {
            let reading = value::read(kind, &metadata, spec);
            let mut warnings = texts(&reading.warnings);
            let objects = reading.objects.iter();
            warnings.extend(objects.flat_map(|written| otherwise(state, &written.object)));
            Validation {
                errors: texts(&reading.problems),
                warnings,
            }
        }
    };
    if state.writer(kind, &key.name.namespace) == Some(Writer::People) {
        told.warnings.push(resource_index::written_elsewhere(kind));
    }
    told
}

/// What clients that are there do otherwise than the object says, and what it has to wait for.
fn otherwise(state: &State, object: &AnyObject) -> Vec<String> {
    let found = capabilities::warnings(state.mesh(), object).into_iter();
    found
        .chain(state.too_new(object.kind(), &object.to_json()))
        .map(|(path, text)| format!("{path}: {text}"))
        .collect()
}

fn is_ours_alone(spec: &Value) -> bool {
    let parents = spec["parentRefs"].as_array();
    parents.is_some_and(|all| all.len() == routes::services(spec).count())
}

fn texts(problems: &[Problem]) -> Vec<String> {
    let texts = problems.iter();
    texts
        .map(|problem| format!("{}: {}", problem.path, problem.message))
        .collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use serde_json::json;

    use super::*;
    use crate::model::tests::{Log, instance};
    use crate::model::{Command, Instance, MeshMode, Observe};

    /// With a namespace of Kubernetes'.
    fn observed() -> Log {
        let mut log = Log::new();
        let observe = Observe {
            namespaces: vec!["shop".to_owned()],
            ..Default::default()
        };
        log.run(Command::Observe(observe));
        log
    }

    fn check(kind: Kind, spec: Value, errors: &[&str], warnings: &[&str]) {
        let object = json!({
            "apiVersion": kind.api_version(),
            "kind": kind.name(),
            "metadata": {"name": "one.of-them", "namespace": "shop", "managedFields": [{"manager": "kubectl"}]},
            "spec": spec,
        });
        let log = observed();
        let told = validate(&object, &log.state);
        let begin = |texts: &[String], wanted: &[&str]| {
            let fit = texts.iter().zip(wanted);
            texts.len() == wanted.len()
                && fit.into_iter().all(|(text, start)| text.starts_with(start))
        };
        assert!(
            begin(&told.errors, errors) && begin(&told.warnings, warnings),
            "{told:?}"
        );
    }

    #[test]
    fn our_own_kinds_are_refused_with_each_fields_path() {
        let (kind, target) = (Kind::TrafficPolicy, json!({"name": "web"}));
        check(
            kind,
            json!({"targetRef": target, "timeout": "3s"}),
            &[],
            &[],
        );
        let wrong = json!({"targetRef": target, "retries": {"attempts": 99}, "timeout": "soon"});
        check(
            kind,
            wrong,
            &["spec.retries.attempts: ", "spec.timeout: "],
            &[],
        );
        check(
            Kind::AuthorizationPolicy,
            json!({}),
            &[],
            &["spec: an Allow policy without rules"],
        );
    }

    #[test]
    fn what_the_mesh_would_not_keep_is_not_read() {
        let expression = json!({"type": "RegularExpression", "name": "a", "value": "("});
        let headers = vec![expression; OBJECT_BYTES / 50];
        let rule = json!({"matches": [{"headers": headers}]});
        let web = json!({"group": "", "kind": "Service", "name": "web"});
        let spec = json!({"parentRefs": [web], "rules": [rule]});
        check(Kind::HttpRoute, spec, &[], &["spec: the object has"]);
    }

    #[test]
    fn what_clients_do_otherwise_is_said() {
        let mut log = observed();
        let spec = json!({"targetRef": {"name": "web"}, "connectTimeout": "2s"});
        let object = json!({
            "apiVersion": Kind::TrafficPolicy.api_version(), "kind": "TrafficPolicy",
            "metadata": {"name": "web", "namespace": "shop"}, "spec": spec,
        });
        assert_eq!(validate(&object, &log.state), Validation::default());
        let program = Instance {
            mesh: MeshMode::Grpc as i32,
            ..instance("web-1", 1)
        };
        log.run(Command::Register(program)).accepted().unwrap();
        let told = validate(&object, &log.state).warnings;
        assert!(told[0].starts_with("spec.connectTimeout: "), "{told:?}");
    }

    #[test]
    fn older_versions_of_routes_are_looked_at_too() {
        let web = json!({"group": "", "kind": "Service", "name": "web"});
        let rules = json!([{"backendRefs": [{"name": "web", "port": 80}]}]);
        let log = observed();
        for (version, errors) in [("v1", 1), ("v1alpha2", 1), ("v9", 0)] {
            let object = json!({
                "apiVersion": format!("gateway.networking.k8s.io/{version}"), "kind": "TLSRoute",
                "metadata": {"name": "web", "namespace": "shop"},
                // v1 asks for names.
                "spec": {"parentRefs": [web], "rules": rules},
            });
            let told = validate(&object, &log.state);
            assert_eq!(told.errors.len(), errors, "{version}: {told:?}");
        }
    }

    #[test]
    fn a_route_is_refused_only_where_it_is_the_meshs_alone() {
        let web = json!({"group": "", "kind": "Service", "name": "web"});
        let gateway = json!({"name": "front"});
        let other = json!({"filters": [{"type": "ExtensionRef", "extensionRef": {"group": "example.com", "kind": "Filter", "name": "one"}}]});
        let broken = json!({"matches": [{"path": {"type": "RegularExpression", "value": "("}}]});
        let kind = Kind::HttpRoute;
        check(
            kind,
            json!({"parentRefs": [gateway], "rules": [broken]}),
            &[],
            &[],
        );
        check(
            kind,
            json!({"parentRefs": [web], "rules": [other]}),
            &[],
            &["spec.rules[0].filters[0]"],
        );
        let at = "spec.rules[0].matches[0].path.value: ";
        check(
            kind,
            json!({"parentRefs": [web], "rules": [broken]}),
            &[at],
            &[],
        );
        check(
            kind,
            json!({"parentRefs": [web, gateway], "rules": [broken]}),
            &[],
            &[at],
        );
    }
}
