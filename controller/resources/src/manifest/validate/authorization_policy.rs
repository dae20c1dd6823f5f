//! Cross-field validation of `AuthorizationPolicy`.

use xds_api::gateway::SUBJECT_ATTRIBUTES;

use super::{ObjectValidator, items};
use crate::kinds::authorization_policy::{CertificateCondition, HeaderCondition};
use crate::kinds::mesh_settings::SETTINGS_NAMESPACE;
use crate::kinds::policy_target::TargetKind;
use crate::kinds::{Action, AuthorizationPolicySpec, Object, StringFormat, is_default};

/// Headers that proxies remove or rewrite, so that a rule would not see what the application does.
const REWRITTEN_HEADERS: [&str; 9] = [
    "connection",
    "content-length",
    "cookie",
    "keep-alive",
    "proxy-connection",
    "te",
    "transfer-encoding",
    "upgrade",
    "x-forwarded-client-cert",
];
/// Prefixes of the proxies' own headers. A gRPC server rejects all its rules if one names `grpc-`.
const RESERVED_PREFIXES: [&str; 3] = ["grpc-", "maille-", "x-envoy-"];
/// The most `-` and `_` in a header name. Each doubles the spellings that Envoy must check.
const MAX_SEPARATORS: usize = 5;

pub(super) fn check(spec: &AuthorizationPolicySpec, validator: &mut ObjectValidator<'_>) {
    if spec.selector.is_some() && spec.target_ref.is_some() {
        let message = "`selector` and `targetRef` are mutually exclusive; remove one";
        validator.error("spec.targetRef", message);
    }
    if let Some(target) = &spec.target_ref {
        target.validate_fields(validator);
        target.validate_routed_backends(spec.routed_backends, validator);
        if target.kind == TargetKind::Service
            && let Err(message) = StringFormat::Label.check(&target.name)
        {
            validator.error("spec.targetRef.name", message);
        }
    }
    if let Some(selector) = &spec.selector
        && is_default(selector)
    {
        let message = "an empty selector matches nothing; add a label, or remove `selector` to select the whole namespace";
        validator.error("spec.selector.matchLabels", message);
    }
    spec.selection()
        .validate(spec.target_ref.is_some(), validator);
    check_action(spec, validator);
    for (at, rule) in items("spec", "rules", &spec.rules) {
        for (at, source) in items(&at, "from", &rule.from) {
            for (at, claim) in items(&at, "claims", &source.claims) {
                super::jwt_policy::check_claim(claim, &at, validator);
            }
            if let Some(certificate) = &source.client_certificate {
                check_certificate(
                    spec,
                    certificate,
                    &format!("{at}.clientCertificate"),
                    validator,
                );
            }
            if is_default(source) {
                let message = "an empty source would match every client; specify identities, namespaces or networks, or remove `from`";
                validator.error(at, message);
            }
        }
        for (at, operation) in items(&at, "to", &rule.to) {
            match spec.action {
                Action::Deny => check_guarded_paths(&at, "paths", &operation.paths, validator),
                Action::Allow => {
                    check_guarded_paths(&at, "notPaths", &operation.not_paths, validator);
                }
                Action::RequireMtls => {}
            }
            for (at, header) in items(&at, "headers", &operation.headers) {
                check_header(header, &at, validator);
            }
            if is_default(operation) {
                let message = "an empty operation would match everything; specify ports, methods, paths, hosts or headers, or remove `to`";
                validator.error(at, message);
            }
        }
    }
}

/// Checks a policy that has a `namespaceSelector`.
pub(super) fn check_mesh_wide(
    policy: &Object<AuthorizationPolicySpec>,
    validator: &mut ObjectValidator<'_>,
) {
    let spec = &policy.spec;
    let Some(selector) = &spec.namespace_selector else {
        return;
    };
    if policy.metadata.namespace != SETTINGS_NAMESPACE {
        let message = format!(
            "only a policy in {SETTINGS_NAMESPACE} can select namespaces; move it there, or remove this field"
        );
        validator.error("spec.namespaceSelector", message);
    }
    for (at, requirement) in items(
        "spec.namespaceSelector",
        "matchExpressions",
        &selector.match_expressions,
    ) {
        let has_values = !requirement.values.is_empty();
        if !matches!(
            (requirement.operator.as_str(), has_values),
            ("In" | "NotIn", true) | ("Exists" | "DoesNotExist", false)
        ) {
            validator.error(
                at,
                "use `In` or `NotIn` with `values`, or `Exists` or `DoesNotExist` without",
            );
        }
    }
    let is_allow = spec.action == Action::Allow;
    for (field, is_unsupported) in [
        ("targetRef", spec.target_ref.is_some()),
        ("routedBackends", spec.routed_backends.is_some()),
        ("fallback", spec.fallback),
    ] {
        if is_unsupported {
            validator.error(
                format!("spec.{field}"),
                "cannot be combined with `namespaceSelector`; remove one of them",
            );
        }
    }
    if spec.action == Action::RequireMtls {
        validator.error(
            "spec.action",
            "to require mTLS in many namespaces, use `mtls` in MeshSettings",
        );
    } else if is_allow && (spec.audit || spec.rules.is_empty()) {
        let message = "a mesh-wide Allow only adds access, so it needs rules and has no audit mode; to close ports, use `defaultAuthorization` in MeshSettings";
        validator.error("spec", message);
    }
}

/// Reports the fields that do not suit the action.
fn check_action(spec: &AuthorizationPolicySpec, validator: &mut ObjectValidator<'_>) {
    if spec.fallback && (spec.action != Action::Allow || spec.target_ref.is_some()) {
        let message =
            "only an Allow policy without `targetRef` can be a fallback; remove this field";
        validator.error("spec.fallback", message);
    }
    match (spec.action, spec.rules.is_empty()) {
        (Action::Deny, true) => {
            let message = "a Deny policy without rules denies nothing; add a rule (`{}` matches everything), or delete the policy";
            validator.error("spec", message);
        }
        (Action::Allow, true) if !spec.audit && !spec.fallback && !spec.is_mesh_wide() => {
            let selected = if spec.ports.is_empty() {
                "workloads"
            } else {
                "ports"
            };
            let message = format!(
                "an Allow policy without rules allows no traffic to the {selected} that it selects"
            );
            validator.warning("spec", message);
        }
        (Action::RequireMtls, _) => {
            let fields = [
                ("spec.rules", !spec.rules.is_empty()),
                ("spec.audit", spec.audit),
                ("spec.targetRef", spec.target_ref.is_some()),
                ("spec.routedBackends", spec.routed_backends.is_some()),
            ];
            for (path, _) in fields.into_iter().filter(|(_, is_set)| *is_set) {
                let message = "`RequireMTLS` has only `selector` and `ports`; remove this field";
                validator.error(path, message);
            }
        }
        _ => {}
    }
}

/// Warns about `/users/{id}`, and about `/admin/*` without `/admin`, among the paths that a rule
/// guards.
pub(super) fn check_guarded_paths(
    at: &str,
    field: &str,
    paths: &[String],
    validator: &mut ObjectValidator<'_>,
) {
    for (at, path) in items(at, field, paths) {
        if let Some(at_parameter) = ["/{", "/:"].iter().filter_map(|it| path.find(it)).min() {
            let message = format!(
                "paths have no parameters, so `{path}` matches only that text; use `{}/*`",
                &path[..at_parameter]
            );
            validator.warning(at, message);
            continue;
        }
        let Some(parent) = path.strip_suffix("/*").filter(|parent| !parent.is_empty()) else {
            continue;
        };
        let covers = |other: &String| match other.strip_suffix('*') {
            Some(prefix) => parent.starts_with(prefix),
            None => other.strip_suffix('/').unwrap_or(other) == parent,
        };
        if !paths.iter().any(covers) {
            let message = format!(
                "`{path}` does not cover `{parent}`, which many servers treat as `{parent}/`; list `{parent}` too"
            );
            validator.warning(at, message);
        }
    }
}

fn check_certificate(
    spec: &AuthorizationPolicySpec,
    condition: &CertificateCondition,
    at: &str,
    validator: &mut ObjectValidator<'_>,
) {
    let target = spec.target_ref.as_ref().map(|it| it.kind);
    if !matches!(
        target,
        Some(TargetKind::Gateway | TargetKind::HttpRoute | TargetKind::GrpcRoute)
    ) {
        let message = "only HTTPS listeners verify client certificates; target a Gateway, an HTTPRoute or a GRPCRoute, or use `identities` in the mesh";
        validator.error(at, message);
    }
    let subjects = || items(at, "subjects", &condition.subjects);
    for (at, pattern) in subjects().chain(items(at, "uris", &condition.uris)) {
        if pattern.strip_suffix('*').unwrap_or(pattern).contains('*') {
            validator.error(at, "`*` is allowed only at the end; list each name");
        }
    }
    for (at, subject) in subjects() {
        let has_spaces = subject.replace("\\,", "").contains(", ") || subject.contains(" = ");
        if has_spaces || subject.starts_with('/') || !subject.contains('=') || !subject.is_ascii() {
            let message = "no subject has this form; write it as `openssl x509 -noout -subject -nameopt RFC2253` prints it, such as `CN=till,O=Shop`";
            validator.error(at, message);
        } else if let Some(name) = unknown_attribute(subject) {
            let message = format!(
                "no subject has the attribute `{name}`; omit `subject=`, and write a name such as `CN`, or an OID"
            );
            validator.error(at, message);
        }
    }
}

fn check_header(header: &HeaderCondition, at: &str, validator: &mut ObjectValidator<'_>) {
    if header.values.is_empty() && header.not_values.is_empty() {
        let message = "a header condition needs `values` or `notValues`; use `values: ['*']` to require the header";
        validator.error(at, message);
    }
    if let Some(reason) = unmatchable_reason(&header.name) {
        let message = format!("a rule cannot match `{}`: {reason}", header.name);
        validator.error(format!("{at}.name"), message);
    }
}

/// Returns the first attribute type of a subject that gateways never write.
fn unknown_attribute(subject: &str) -> Option<String> {
    let unescaped = subject
        .replace(r"\\", "")
        .replace(r"\,", "")
        .replace(r"\+", "");
    let attributes = unescaped.split([',', '+']);
    let mut names = attributes.filter_map(|it| Some(it.split_once('=')?.0));
    let unknown = names.find(|name| {
        let is_oid = name.starts_with(|first: char| first.is_ascii_digit());
        let mut known = SUBJECT_ATTRIBUTES.iter();
        !known.clone().any(|(_, it)| it == name) && (!is_oid || known.any(|(oid, _)| oid == name))
    });
    unknown.map(str::to_owned)
}

/// Returns why rules cannot use a header, if they cannot.
pub(super) fn unmatchable_reason(name: &str) -> Option<String> {
    let name = name.to_ascii_lowercase().replace('_', "-");
    let is_reserved = REWRITTEN_HEADERS.contains(&name.as_str())
        || RESERVED_PREFIXES
            .iter()
            .any(|prefix| name.starts_with(prefix))
        || name.ends_with("-bin");
    if name == "host" {
        Some("use `hosts` or `notHosts`".to_owned())
    } else if name == "x-forwarded-for" {
        Some("any client can set it; use `networks` in `from`".to_owned())
    } else if is_reserved {
        Some("proxies or gRPC libraries change this header; use another one".to_owned())
    } else if name.matches('-').count() > MAX_SEPARATORS {
        Some(format!(
            "use a name with at most {MAX_SEPARATORS} `-` or `_`"
        ))
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn subjects_with_attributes_that_never_match_are_found() {
        for (subject, expected) in [
            (r"CN=a\,b=c+OU=x,2.5.4.41=y,O=*", None),
            ("subject=CN=till", Some("subject")),
            ("CN=till,o=Shop", Some("o")),
            ("2.5.4.3=till", Some("2.5.4.3")),
        ] {
            assert_eq!(super::unknown_attribute(subject).as_deref(), expected);
        }
    }

    #[test]
    fn conditions_that_cannot_be_enforced_are_rejected() {
        let check = |rule: &str, expected: Option<&str>| {
            let text = format!(
                "apiVersion: maille.dev/v1alpha1\nkind: AuthorizationPolicy\nmetadata: {{name: p}}\nspec: {{rules: [{{{rule}}}]}}\n"
            );
            let problems = crate::manifest::read([("p.yaml", text.as_str())]).problems;
            let found = format!("{problems:?}");
            let is_expected = expected.map_or(problems.is_empty(), |part| found.contains(part));
            assert!(is_expected, "{rule}: {found}");
        };
        let network = |text: &str| format!("from: [{{notNetworks: ['{text}']}}]");
        check(&network("10.0.0.0/8"), None);
        check(&network("::/0"), None);
        check(&network("192.168.001.000/24"), None);
        check(&network("10.0.0.1"), Some("is not a CIDR"));
        check(&network("10.0.0.1/8"), Some("use 10.0.0.0/8"));
        check(&network("::ffff:a00:0/104"), Some("IPv4-mapped"));
        check("to: [{notHosts: ['*.example']}]", None);
        check("to: [{hosts: ['a.example:80']}]", Some("without a port"));
        let header = |fields: &str| format!("to: [{{headers: [{{{fields}}}]}}]");
        check(&header("name: X-Role, values: ['Bearer *', '*']"), None);
        check(&header("name: x-role"), Some("needs `values`"));
        check(&header("name: a, values: ['a,b']"), Some("without commas"));
        check(&header("name: Host, values: [a]"), Some("use `hosts`"));
        check(&header("name: grpc_x, values: [a]"), Some("change this"));
        check(
            &header("name: a-b-c-d-e-f-g, values: [a]"),
            Some("at most 5"),
        );
    }
}
