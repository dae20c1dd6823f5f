//! Cross-field validation of `ExternalService`, and of the references to one.

use super::{ObjectValidator, items};
use crate::AnyObject;
use crate::kinds::backend_tls_policy::{CA_OPTION, CLIENT_CERTIFICATE_OPTION, SKIP_VERIFY_OPTION};
use crate::kinds::external_service::EXTERNAL_GROUP;
use crate::kinds::mesh_settings::SETTINGS_NAMESPACE;
use crate::kinds::route::BackendRef;
use crate::kinds::route::http::mirror::all_backends;
use crate::kinds::route::{ParentKind, ServiceKind};
use crate::kinds::{AppProtocol, BackendTlsPolicySpec, ExternalServiceSpec};
use crate::kinds::{Failover, peering::MULTICLUSTER_GROUP};

/// The limit on hosts and on networks. An Envoy has one cluster for each host and port.
const MAX_DESTINATIONS: usize = 64;
/// The limit on ports. Every sidecar of the namespace subscribes to each of them.
const MAX_PORTS: usize = 16;

pub(super) fn check(spec: &ExternalServiceSpec, validator: &mut ObjectValidator<'_>) {
    if spec.hosts.is_empty() && spec.networks.is_empty() {
        validator.error("spec", "there is no destination; set `hosts` or `networks`");
    }
    if spec.gateway.is_some() && !spec.networks.is_empty() {
        let message = "an egress gateway reaches only `hosts`; give these servers a DNS name, or move `networks` to an ExternalService without `gateway`";
        validator.error("spec.networks", message);
    }
    for (field, count, limit) in [
        ("hosts", spec.hosts.len(), MAX_DESTINATIONS),
        ("networks", spec.networks.len(), MAX_DESTINATIONS),
        ("ports", spec.ports.len(), MAX_PORTS),
    ] {
        if count > limit {
            let message = format!("at most {limit} {field} are allowed; split the ExternalService");
            validator.error(format!("spec.{field}"), message);
        }
    }
    validator.reject_duplicates(items("spec", "hosts", &spec.hosts), "host");
    let ports = || items("spec", "ports", &spec.ports);
    validator.reject_duplicates(ports().map(|(at, port)| (at + ".port", port.port)), "port");
    let names = ports().map(|(at, port)| (at + ".name", &port.name));
    validator.reject_duplicates(names.filter(|(_, name)| !name.is_empty()), "port name");
    let has_wildcard = spec.exact_hosts().count() < spec.hosts.len();
    for (at, port) in ports() {
        if has_wildcard && port.app_protocol == AppProtocol::Tcp {
            let message = "a `tcp` connection names no host, so a wildcard cannot match it; list the exact hosts, or use `networks`";
            validator.error(format!("{at}.appProtocol"), message);
        }
        if spec.hosts.is_empty() && port.target_port.is_some() {
            let message = "`targetPort` applies only to `hosts`; remove it";
            validator.error(format!("{at}.targetPort"), message);
        }
    }
}

/// Reports a policy without effect. Its other problems are reference errors, with which a
/// Kubernetes policy is still committed, and fails its requests.
pub(super) fn check_tls_policy(spec: &BackendTlsPolicySpec, validator: &mut ObjectValidator<'_>) {
    let mut targets = spec.target_refs.iter();
    if !targets.any(|target| target.is_external() || target.is_service()) {
        let message = format!(
            "no target is a Service, or has `group: {EXTERNAL_GROUP}` and `kind: ExternalService`"
        );
        validator.error("spec.targetRefs", message);
    }
    let has_service = spec.target_refs.iter().any(|target| target.is_service());
    if has_service && spec.options.contains_key(CLIENT_CERTIFICATE_OPTION) {
        let message = format!(
            "`{CLIENT_CERTIFICATE_OPTION}` applies only to an ExternalService; for a Service, set the Gateway's `tls.backend.clientCertificateRef`"
        );
        validator.warning("spec.options", message);
    }
    let skip_verify = spec.options.get(SKIP_VERIFY_OPTION);
    if skip_verify.is_some_and(|value| value != "true" && value != "false") {
        let message =
            format!("`{SKIP_VERIFY_OPTION}` has no effect; set it to \"true\" or \"false\"");
        validator.warning("spec.options", message);
    }
    if spec.skips_verification() && spec.target_refs.iter().any(|it| it.is_external()) {
        let message = format!(
            "`{SKIP_VERIFY_OPTION}` applies only to a Service; for an ExternalService, put its certificate in `{CA_OPTION}`"
        );
        validator.warning("spec.options", message);
    }
    if let Some(pem) = spec.options.get(CA_OPTION) {
        super::warn_about_pem(pem, "spec.options", validator);
    }
    let known = [CA_OPTION, CLIENT_CERTIFICATE_OPTION, SKIP_VERIFY_OPTION];
    let is_unknown = |key: &&String| key.starts_with("maille.dev/") && !known.contains(&&***key);
    for key in spec.options.keys().filter(is_unknown) {
        let message = format!("`{key}` has no effect; use `{}`", known.join("` or `"));
        validator.warning("spec.options", message);
    }
}

/// Checks the references of any object that may name an `ExternalService`.
pub(super) fn check_references(object: &AnyObject, validator: &mut ObjectValidator<'_>) {
    if let AnyObject::TrafficPolicy(policy) = object {
        let target = &policy.spec.target_ref;
        check_group("spec.targetRef", &target.group, target.kind, validator);
        if policy.spec.failover != Failover::None && target.kind != ServiceKind::Service {
            let message = "only a Service can fail over; an import already includes all meshes";
            validator.error("spec.failover", message);
        }
    }
    let Some(route) = object.route() else {
        return;
    };
    for (at, parent) in items("spec", "parentRefs", route.parents()) {
        if parent.kind == ParentKind::ExternalService || parent.group == EXTERNAL_GROUP {
            if parent.group != parent.kind.group() {
                validator.error(&at, group_mismatch());
            }
        } else if parent.group != parent.kind.group() {
            let kind = parent.kind.object_kind();
            validator.error(
                &at,
                format!("a {kind} is not in this group; remove `group`"),
            );
        }
    }
    for (index, rule) in route.rules().into_iter().enumerate() {
        for (position, backend) in all_backends(rule.backend_refs, rule.filters) {
            let at = format!("spec.rules[{index}].{position}");
            let namespace = &object.metadata().namespace;
            check_backend(backend, &at, ("route", namespace), validator);
        }
    }
}

/// Checks a backend of an object, which is given as a noun and its namespace.
pub(super) fn check_backend(
    backend: &BackendRef,
    at: &str,
    (noun, own): (&str, &str),
    validator: &mut ObjectValidator<'_>,
) {
    check_group(at, &backend.group, backend.kind, validator);
    // Otherwise the object would give its namespace the egress of another.
    let namespace = backend.namespace.as_deref();
    if backend.kind == ServiceKind::ExternalService
        && namespace.is_some_and(|namespace| ![own, SETTINGS_NAMESPACE].contains(&namespace))
    {
        let message = format!(
            "a {noun} may use only the ExternalServices of its own namespace and of `{SETTINGS_NAMESPACE}`"
        );
        validator.error(format!("{at}.namespace"), message);
    }
}

fn check_group(at: &str, group: &str, kind: ServiceKind, validator: &mut ObjectValidator<'_>) {
    if (group == EXTERNAL_GROUP) != (kind == ServiceKind::ExternalService) {
        validator.error(at, group_mismatch());
    } else if group != kind.group() {
        let message =
            format!("`group: {MULTICLUSTER_GROUP}` and `kind: ServiceImport` must be set together");
        validator.error(at, message);
    }
}

fn group_mismatch() -> String {
    format!("`group: {EXTERNAL_GROUP}` and `kind: ExternalService` must be set together")
}

#[cfg(test)]
mod tests {
    use crate::Kind;
    use crate::manifest::read;

    fn check(kind: Kind, spec: &str, expected: &str) {
        let version = kind.api_version();
        let text = format!(
            "apiVersion: {version}\nkind: {kind}\nmetadata: {{name: a}}\nspec: {{{spec}}}\n"
        );
        let problems = read([("a.yaml", text.as_str())]).problems;
        let found = format!("{problems:?}");
        assert_eq!(problems.is_empty(), expected.is_empty(), "{text}{found}");
        assert!(found.contains(expected), "{text}{found}");
    }

    #[test]
    fn unusable_external_services_and_references_are_rejected() {
        for (destination, protocol, expected) in [
            ("hosts: ['*.example.com']", "tls", ""),
            ("networks: [192.0.2.0/24]", "tcp", ""),
            ("hosts: ['*.example.com']", "tcp", "names no host"),
            ("hosts: []", "tls", "no destination"),
            ("hosts: [a.test], gateway: {name: exit}", "tcp", ""),
            (
                "networks: ['::/0'], gateway: {name: exit}",
                "tcp",
                "only `hosts`",
            ),
            ("hosts: [a.test, a.test]", "tls", "duplicate host"),
        ] {
            let spec = format!("{destination}, ports: [{{port: 1, appProtocol: {protocol}}}]");
            check(Kind::ExternalService, &spec, expected);
        }
        let external = "group: maille.dev, kind: ExternalService, name: api";
        let route = |namespace: &str| {
            format!(
                "parentRefs: [{{{external}}}], rules: [{{backendRefs: [{{{external}, namespace: {namespace}, port: 80}}]}}]"
            )
        };
        check(Kind::HttpRoute, &route("maille-system"), "");
        check(Kind::HttpRoute, &route("bank"), "its own namespace");
        let target = format!("targetRef: {{{external}}}");
        check(Kind::AuthorizationPolicy, &target, "unsupported value");
        let without_group = "targetRef: {kind: ExternalService, name: api}, timeout: 1s";
        check(Kind::TrafficPolicy, without_group, "set together");
    }
}
