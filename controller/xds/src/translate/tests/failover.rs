//! The failover that the backend `next` inherits from `web`.

use xds_api::type_url::TypeUrl;

use super::capabilities::manifest;
use crate::invalidation::{Invalidation, InvalidationKey, invalidate};
use crate::translate::translate;
use controller_capabilities::Dialect;
use controller_model::peering::UpdateLink;
use controller_model::testing::peering::{peered_log, remote, update_link};
use controller_model::testing::{TestLog, service};
use controller_model::{Kind, Mesh, Name};

const SPLIT: &str = "{backendRefs: [{name: web, port: 80}, {name: next, port: 80}]}";
const NEXT: &str = "backendRefs: [{name: next, port: 80}]";
const WEB: &str = "backendRefs: [{name: web, port: 80}]";

fn route(parent: &str, rules: &str) -> String {
    let spec = format!("parentRefs: [{{kind: Service, name: {parent}}}], rules: [{rules}]");
    manifest(Kind::HttpRoute, ("default", parent), &spec)
}

fn policy(kind: Kind, target: &str, fields: &str) -> String {
    manifest(
        kind,
        ("default", target),
        &format!("targetRef: {{name: {target}}}, {fields}"),
    )
}

fn resource(mesh: &Mesh, kind: TypeUrl) -> Vec<u8> {
    let found = translate(Dialect::Native, mesh, kind, &"default/next:80".into(), None);
    found.unwrap().resource.body().to_vec()
}

/// Makes a change, which must invalidate the resources that it affects.
fn change(log: &mut TestLog, apply: impl FnOnce(&mut TestLog)) {
    let (before, next) = (log.state.mesh().clone(), Name::new("default", "next"));
    apply(log);
    let Invalidation::Keys(keys) = invalidate(&before, log.state.mesh()) else {
        return;
    };
    for (kind, key) in [
        (TypeUrl::Endpoints, InvalidationKey::Endpoints(next.clone())),
        (TypeUrl::Cluster, InvalidationKey::Service(next)),
    ] {
        assert!(keys.contains(&key) || resource(&before, kind) == resource(log.state.mesh(), kind));
    }
}

/// Expects the export to which `next` fails over, or else a part of the reported cause.
#[track_caller]
fn check(objects: &[&str], exports: &[&str], expected: Result<&str, &str>) {
    for is_imported_first in [false, true] {
        check_in_order(is_imported_first, objects, exports, expected);
    }
}

#[track_caller]
fn check_in_order(
    is_imported_first: bool,
    objects: &[&str],
    exports: &[&str],
    expected: Result<&str, &str>,
) {
    let mut log = peered_log();
    log.put(&["web", "next", "other"].map(service).concat())
        .into_result()
        .unwrap();
    let fields = "failover: OtherClusters, ejection: {consecutiveErrors: 5}";
    let failover = policy(Kind::TrafficPolicy, "web", fields);
    let import = |log: &mut TestLog| {
        let services = exports.iter().map(|it| remote("default", it, 80)).collect();
        update_link(
            log,
            UpdateLink {
                services,
                ..UpdateLink::default()
            },
        );
    };
    if is_imported_first {
        import(&mut log);
    }
    for object in [&[failover.as_str()], objects].concat() {
        change(&mut log, |log| {
            assert!(log.put(object).into_result().is_ok(), "{object}")
        });
    }
    change(&mut log, import);
    let endpoints = resource(log.state.mesh(), TypeUrl::Endpoints);
    let is_listed =
        |it: &&str| String::from_utf8_lossy(&endpoints).contains(&format!("{it}-1@east"));
    assert_eq!(
        Vec::from_iter(exports.iter().copied().filter(is_listed)),
        Vec::from_iter(expected)
    );
    let gaps = log
        .state
        .mesh()
        .failover_gaps(&Name::new("default", "web"))
        .concat();
    let cause = expected.err().unwrap_or_default();
    assert!(
        gaps.contains(cause) && gaps.is_empty() == cause.is_empty(),
        "{gaps}"
    );
}

#[test]
fn a_version_fails_over_to_its_own_export_or_else_to_its_parents() {
    let by_header =
        format!("{{matches: [{{headers: [{{name: a, value: b}}]}}], {NEXT}}}, {{{WEB}}}");
    for rules in [SPLIT, &format!("{{{NEXT}}}"), &by_header] {
        let route = route("web", rules);
        check(&[&route], &["web"], Ok("web"));
        check(&[&route], &["web", "next"], Ok("next"));
    }
}

#[test]
fn another_application_fails_over_only_to_its_own_export() {
    let by_path = route(
        "web",
        &format!("{{matches: [{{path: {{value: /a}}}}], {NEXT}}}, {{{WEB}}}"),
    );
    check(&[&by_path], &["web"], Err("ServiceExport"));
    check(&[&by_path], &["web", "next"], Ok("next"));
    check(
        &[&route("web", SPLIT), &route("other", SPLIT)],
        &["web"],
        Err("ServiceExport"),
    );
    let lone = route(
        "web",
        &format!("{{matches: [{{path: {{value: /a}}}}], {NEXT}}}"),
    );
    check(&[&lone], &["web"], Err("ServiceExport"));
    let mirror = "{type: RequestMirror, requestMirror: {backendRef: {name: next, port: 80}}}";
    let mirrored = route("web", &format!("{{filters: [{mirror}], {WEB}}}"));
    check(&[&mirrored], &["web", "next"], Err(""));
}

#[test]
fn a_backends_own_policies_take_precedence() {
    let accepted = "rules: [], routedBackends: EnforceWherePossible";
    for (kind, fields, expected) in [
        (
            Kind::TrafficPolicy,
            "timeout: 1s",
            Err("TrafficPolicy default/next"),
        ),
        (Kind::TrafficPolicy, "failover: OtherClusters", Ok("web")),
        (
            Kind::AuthorizationPolicy,
            "rules: []",
            Err("only in this mesh"),
        ),
        (Kind::AuthorizationPolicy, accepted, Err("ServiceExport")),
        (
            Kind::AuthorizationPolicy,
            "rules: [], routedBackends: Exempt",
            Ok("web"),
        ),
    ] {
        check(
            &[&route("web", SPLIT), &policy(kind, "next", fields)],
            &["web"],
            expected,
        );
    }
}

#[test]
fn a_canary_at_a_gateway_is_reported() {
    let spec = "gatewayClassName: maille, listeners: [{name: http, port: 80, protocol: HTTP}]";
    let gateway = manifest(Kind::Gateway, ("default", "edge"), spec);
    let route = route("edge", SPLIT).replace("kind: Service", "kind: Gateway");
    check(&[&gateway, &route], &["web"], Err("belongs to a gateway"));
}
