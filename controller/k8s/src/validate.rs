//! Admission validation of custom resources.
//!
//! Maille's own kinds are rejected if they are invalid. A route may also belong to other
//! controllers, and Gateway API expects unsupported features to be reported in `status`. So a route
//! is rejected only if all its parents are Services and it is unusable as a whole; otherwise it
//! gets warnings.

use kube::api::DynamicObject;
use serde::Deserialize;
use serde_json::Value;
use xds_api::other_meshes::ignored_settings_of_kind;

use crate::client::versions;
use crate::sync::resource_index::{self, messages};
use crate::translate::reference_grant::ReferenceGrants;
use crate::translate::routes::{self, RouteOutcome};
use controller_capabilities::{rejected_omissions, unaccepted_bundle};
use controller_core::identity::now;
use controller_model::kinds::fields::metadata::Metadata;
use controller_model::limits::MAX_OBJECT_BYTES;
use controller_model::manifest::value;
use controller_model::{AnyObject, Kind, ManagedBy, State};

/// The errors and warnings for an object. Each message starts with the field path.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ValidationResult {
    /// Any error rejects the object.
    pub errors: Vec<String>,
    /// Warnings shown to the user.
    pub warnings: Vec<String>,
    /// Whether the object finalizes the upgrade, unless that would change traffic.
    pub needs_finalization: bool,
    /// The accepted object, for its review. A route has its Gateway parents too.
    pub subject: Option<AnyObject>,
}

/// Validates the object of an `AdmissionReview`. Kinds that do not belong to the mesh always pass.
pub fn validate(object: &Value, state: &State) -> ValidationResult {
    let mut result = validate_resource(object, state);
    let spec = &object["spec"];
    if spec["parentRefs"].is_null() || routes::service_parents(spec).next().is_some() {
        let kind = object["kind"].as_str().unwrap_or_default();
        let ignored = ignored_settings_of_kind(kind, &object["metadata"]).into_iter();
        result.warnings.extend(ignored.map(|it| it.warning));
    }
    result
}

fn validate_resource(object: &Value, state: &State) -> ValidationResult {
    let version = object["apiVersion"].as_str().unwrap_or_default();
    let kind = Kind::ALL
        .into_iter()
        .find(|kind| object["kind"] == kind.name() && versions::is_supported(*kind, version));
    // The core kinds are Kubernetes' own.
    let Some(kind) = kind.filter(|kind| kind.api_version() != "v1") else {
        return ValidationResult::default();
    };
    let Ok(object) = DynamicObject::deserialize(object) else {
        return ValidationResult::default();
    };
    let key = resource_index::object_key(kind, &object.metadata);
    let metadata = resource_index::mesh_metadata(&key, &object.metadata);
    let spec = &object.data["spec"];
    let is_for_mesh = !kind.is_route() || routes::service_parents(spec).next().is_some();
    let size = spec.to_string().len();
    let mut result = ValidationResult::default();
    if is_for_mesh && size > MAX_OBJECT_BYTES {
        result.warnings = vec![format!("spec: {}", resource_index::too_large(size))];
        return result;
    }
    if kind.is_route() {
        let parse = |has_gateways: bool| {
            routes::parse(
                kind,
                &metadata,
                spec,
                &ReferenceGrants::default(),
                has_gateways,
            )
        };
        if let RouteOutcome::Accepted(route) = parse(true) {
            result.subject = Some(route);
        }
        // Whether a Gateway accepts the route is reported only in its status.
        match parse(false) {
            RouteOutcome::Foreign => return result,
            RouteOutcome::AwaitingGrants => {}
            RouteOutcome::Accepted(object) => {
                result.warnings = routes::rejections(&object);
                result.add_warnings(rules_without_backends(spec));
                result.accept(state, object);
            }
            RouteOutcome::Rejected(problems) if has_only_service_parents(spec) => {
                result.errors = messages(&problems);
            }
            RouteOutcome::Rejected(problems) => result.warnings = messages(&problems),
        }
    } else {
        let parsed = value::read(kind, &metadata, spec);
        result.errors = messages(&parsed.problems);
        result.warnings = messages(&parsed.warnings);
        for item in parsed.objects {
            match state.mesh().missing_check_path(&item.object) {
                Some((path, message)) => result.errors.push(format!("{path}: {message}")),
                None => result.accept(state, item.object),
            }
        }
    }
    let metadata = Metadata {
        annotations: object.metadata.annotations.unwrap_or_default(),
        ..metadata
    };
    result.add_warnings(state.hold_warnings(kind, &metadata));
    if state.manager_of(&key) == Some(ManagedBy::Cli) {
        result
            .warnings
            .push(resource_index::managed_elsewhere(kind));
    }
    result
}

impl ValidationResult {
    /// Rejects an update of `MeshSettings` that ends a protection by omitting it. `old` is the
    /// version in the API server, which the mesh may not have synced yet.
    pub fn reject_omissions(&mut self, old: &Value, state: &State) {
        if let Some(AnyObject::MeshSettings(new)) = &self.subject
            && let Some(AnyObject::MeshSettings(old)) = validate_resource(old, state).subject
        {
            let errors = rejected_omissions(state.mesh(), &old, new);
            self.errors.extend(errors.into_iter().map(with_path));
        }
    }

    /// Records a valid object, and whether it needs a higher feature level.
    fn accept(&mut self, state: &State, object: AnyObject) {
        let (kind, json) = (object.kind(), object.to_json());
        if !kind.is_gateway_kind() && state.is_finalized_by_object(kind, &json) {
            self.needs_finalization = true;
        } else {
            self.warnings
                .extend(state.too_new(kind, &json).map(with_path));
        }
        self.warnings
            .extend(unaccepted_bundle(state, &object, now()).map(with_path));
        self.subject.get_or_insert(object);
    }

    fn add_warnings(&mut self, found: Vec<(String, String)>) {
        self.warnings.extend(found.into_iter().map(with_path));
    }
}

fn with_path((path, text): (String, String)) -> String {
    format!("{path}: {text}")
}

/// Finds the rules that have nowhere to send traffic. Linkerd sends it to the route's parent.
fn rules_without_backends(spec: &Value) -> Vec<(String, String)> {
    let responds = |it: &Value| it["type"] == "RequestRedirect" || it["type"] == "ExtensionRef";
    let rules = spec["rules"].as_array().into_iter().flatten().enumerate();
    let lacking = rules.filter(|(_, rule)| {
        let mut filters = rule["filters"].as_array().into_iter().flatten();
        rule["backendRefs"][0].is_null() && !filters.any(responds)
    });
    let text = "this rule has no backend, so its traffic fails; list the Service in `backendRefs`";
    let warnings = lacking.map(|(index, _)| (format!("spec.rules[{index}]"), text.to_owned()));
    warnings.collect()
}

fn has_only_service_parents(spec: &Value) -> bool {
    let parents = spec["parentRefs"].as_array();
    parents.is_some_and(|parents| parents.len() == routes::service_parents(spec).count())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use serde_json::json;

    use super::*;
    use controller_model::testing::{TestLog, instance};
    use controller_model::{Command, Instance, MeshMode, Observe};

    /// Validates an object, and adds the warnings about a policy itself.
    fn validate(object: &Value, state: &State) -> ValidationResult {
        let mut result = super::validate(object, state);
        if let Some(subject) = result.subject.take().filter(|it| it.route().is_none()) {
            result.add_warnings(controller_capabilities::warnings(state.mesh(), &subject));
        }
        result
    }

    /// Returns a log with one Kubernetes namespace.
    fn log_with_namespace() -> TestLog {
        let mut log = TestLog::new();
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
        let log = log_with_namespace();
        let result = validate(&object, &log.state);
        let all_start_with = |texts: &[String], prefixes: &[&str]| {
            let pairs = texts.iter().zip(prefixes);
            texts.len() == prefixes.len()
                && pairs
                    .into_iter()
                    .all(|(text, start)| text.starts_with(start))
        };
        assert!(
            all_start_with(&result.errors, errors) && all_start_with(&result.warnings, warnings),
            "{result:?}"
        );
    }

    #[test]
    fn invalid_maille_kinds_are_rejected_with_field_paths() {
        let (kind, target) = (Kind::TrafficPolicy, json!({"name": "web"}));
        check(
            kind,
            json!({"targetRef": target, "timeout": "3s"}),
            &[],
            &[],
        );
        let invalid = json!({"targetRef": target, "retries": {"attempts": 99}, "timeout": "soon"});
        check(
            kind,
            invalid,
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
    fn a_check_needs_a_path_unless_the_policy_is_stored_without_one() {
        let mut object = json!({
            "apiVersion": Kind::ExternalAuthPolicy.api_version(), "kind": "ExternalAuthPolicy",
            "metadata": {"name": "web", "namespace": "desk"},
            "spec": {"ports": [80], "backendRef": {"name": "login", "port": 81}},
        });
        let mut log = TestLog::new();
        let errors = |object: &Value, log: &TestLog| super::validate(object, &log.state).errors;
        assert!(errors(&object, &log)[0].starts_with("spec.http: set `checkPath`"));

        let login = "{apiVersion: v1, kind: Service, metadata: {name: login, namespace: desk}, \
            spec: {ports: [{port: 81}]}}";
        log.put(&format!("{login}\n---\n{object}"))
            .into_result()
            .unwrap();
        assert!(errors(&object, &log).is_empty());
        object["spec"]["timeout"] = json!("1s");
        assert!(errors(&object, &log).is_empty());
        object["metadata"]["name"] = json!("another");
        assert_eq!(errors(&object, &log).len(), 1);
        object["spec"]["http"] = json!({"path": ""});
        assert!(errors(&object, &log).is_empty());
    }

    #[test]
    fn linkerd_settings_on_services_and_routes_cause_warnings() {
        let log = log_with_namespace();
        let check = |kind: Kind, spec: Value, expected: &[&str]| {
            let annotations = json!({"retry.linkerd.io/http": "5xx"});
            let metadata = json!({"name": "web", "namespace": "shop", "annotations": annotations});
            let object = json!({
                "apiVersion": kind.api_version(), "kind": kind.name(), "metadata": metadata, "spec": spec,
            });
            let result = validate(&object, &log.state);
            let subjects = result.warnings.iter().filter_map(|it| it.split(' ').next());
            assert_eq!(subjects.collect::<Vec<_>>(), expected);
            assert!(result.errors.is_empty(), "{result:?}");
        };
        let route = |parent: Value| json!({"parentRefs": [parent], "rules": [{}]});
        let web = json!({"group": "", "kind": "Service", "name": "web"});
        let retries = "retry.linkerd.io/http";
        check(Kind::Service, json!({}), &[retries]);
        check(Kind::HttpRoute, route(web), &["spec.rules[0]:", retries]);
        check(Kind::HttpRoute, route(json!({"name": "front"})), &[]);
    }

    #[test]
    fn oversized_object_is_not_parsed() {
        let expression = json!({"type": "RegularExpression", "name": "a", "value": "("});
        let headers = vec![expression; MAX_OBJECT_BYTES / 50];
        let rule = json!({"matches": [{"headers": headers}]});
        let web = json!({"group": "", "kind": "Service", "name": "web"});
        let spec = json!({"parentRefs": [web], "rules": [rule]});
        check(Kind::HttpRoute, spec, &[], &["spec: the object has"]);
    }

    #[test]
    fn client_differences_cause_warnings() {
        let mut log = log_with_namespace();
        let spec = json!({"targetRef": {"name": "web"}, "connectTimeout": "2s"});
        let object = json!({
            "apiVersion": Kind::TrafficPolicy.api_version(), "kind": "TrafficPolicy",
            "metadata": {"name": "web", "namespace": "shop"}, "spec": spec,
        });
        assert_eq!(validate(&object, &log.state), ValidationResult::default());
        let grpc_app = Instance {
            mesh: MeshMode::Grpc as i32,
            ..instance("web-1", 1)
        };
        log.run(Command::Register(grpc_app)).into_result().unwrap();
        let result = validate(&object, &log.state).warnings;
        assert!(result[0].starts_with("spec.connectTimeout: "), "{result:?}");
    }

    #[test]
    fn older_route_versions_are_validated() {
        let web = json!({"group": "", "kind": "Service", "name": "web"});
        let rules = json!([{"backendRefs": [{"name": "web", "port": 80}]}]);
        let log = log_with_namespace();
        for (version, errors) in [("v1", 1), ("v1alpha2", 1), ("v9", 0)] {
            let object = json!({
                "apiVersion": format!("gateway.networking.k8s.io/{version}"), "kind": "TLSRoute",
                "metadata": {"name": "web", "namespace": "shop"},
                // v1 requires hostnames.
                "spec": {"parentRefs": [web], "rules": rules},
            });
            let result = validate(&object, &log.state);
            assert_eq!(result.errors.len(), errors, "{version}: {result:?}");
        }
    }

    #[test]
    fn route_is_rejected_only_if_all_parents_are_services() {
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
        let path = "spec.rules[0].matches[0].path.value: ";
        check(
            kind,
            json!({"parentRefs": [web], "rules": [broken]}),
            &[path],
            &[],
        );
        check(
            kind,
            json!({"parentRefs": [web, gateway], "rules": [broken]}),
            &[],
            &[path],
        );
    }
}
