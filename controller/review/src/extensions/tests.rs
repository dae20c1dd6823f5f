//! Tests of which extensions get a warning, and which are named before finalization.

use super::*;
use crate::detachment::tests::{JWT, OF_WEB, mesh, mesh_at_level, object, route, web, write};
use crate::tests::{SHOP, WEB, allow, check, deny_by_default};
use controller_model::testing::{TestLog, instance};
use controller_model::{Command, Instance, Name};

const TO_WEB: &str = "backendRefs: [{name: web, port: 80}]";
const TO_BOTH: &str = "backendRefs: [{name: web, port: 80}, {name: next, port: 80}]";
const SEARCH: &str = "matches: [{path: {value: /search}}], backendRefs: [{name: next, port: 80}]";
const PREVIEW: &str =
    "matches: [{headers: [{name: x-preview, value: a}]}], backendRefs: [{name: next, port: 80}]";
const MIRROR: &str =
    "filters: [{type: RequestMirror, requestMirror: {backendRef: {name: next, port: 80}}}]";
const AT_EDGE: &str = "parentRefs: [{name: edge}]";
const CLOSED: [(Code, &str); 1] = [(Code::Closed, "shop/next, which now enforces it")];

/// Builds the Service `next`.
fn next(app: &str) -> String {
    web(app).replace("name: web", "name: next")
}

#[test]
fn a_route_that_closes_a_service_to_its_own_clients_gets_a_warning() {
    let next = next("green");
    let search = route("r", OF_WEB, &[SEARCH, TO_WEB]);
    for policy in [
        allow(&[WEB, SHOP]),
        allow(&[WEB, SHOP, "routedBackends: Enforce"]),
        allow(&[WEB, "action: Deny, rules: [{to: [{methods: [PUT]}]}]"]),
        object(Kind::JwtPolicy, "p", &format!("{WEB}, {JWT}")),
    ] {
        check(&[&next, &policy], &search, &CLOSED);
        check(&[&next, &search], &policy, &CLOSED);
        check(&[&next, &policy, &search], &search, &[]);
    }
    let exempt = allow(&[WEB, SHOP, "routedBackends: Exempt"]);
    check(&[&next, &exempt], &search, &[]);
    check(&[&next, &allow(&[WEB, "rules: [{}]"])], &search, &[]);
}

#[test]
fn a_route_that_opens_a_closed_service_gets_a_warning() {
    let base = next("green") + &deny_by_default() + &allow(&[WEB, SHOP]);
    let opened = [(Code::Opened, "now admits the policy's clients")];
    check(&[&base], &route("r", OF_WEB, &[SEARCH, TO_WEB]), &opened);
    check(&[&base], &route("r", OF_WEB, &[TO_BOTH]), &[]);
}

#[test]
fn a_canary_gets_a_warning_only_if_it_has_other_traffic() {
    let base = next("green") + &allow(&[WEB, SHOP]);
    let preview = route("preview", AT_EDGE, &[SEARCH]);
    for canary in [
        route("r", OF_WEB, &[TO_BOTH]),
        route("r", AT_EDGE, &[TO_BOTH]),
        route("r", OF_WEB, &[&format!("{TO_WEB}, {MIRROR}")]),
        route("r", AT_EDGE, &[PREVIEW, TO_WEB]),
        route(
            "r",
            OF_WEB,
            &[&format!("matches: [{{method: GET}}], {TO_BOTH}")],
        ),
    ] {
        check(&[&base], &canary, &[]);
        check(&[&base, &preview], &canary, &CLOSED);
    }
}

#[test]
fn a_canarys_selector_that_reaches_the_stable_version_gets_a_warning() {
    let of_canary = allow(&["selector: {matchLabels: {app: green}}", SHOP]);
    let closed = [(Code::Closed, "shop/web, which now enforces it")];
    let split = route("r", OF_WEB, &[TO_BOTH]);
    check(&[&next("green"), &of_canary], &split, &closed);
}

#[test]
fn a_previews_policy_reaches_the_stable_version_only_on_request() {
    let closed = [(Code::Closed, "shop/web, which now enforces it")];
    for (parents, attachment) in [
        (AT_EDGE, "targetRef: {name: next}"),
        (OF_WEB, "selector: {matchLabels: {app: green}}"),
    ] {
        let base = next("green") + &route("r", parents, &[PREVIEW, TO_WEB]);
        let count = |policy: &str, workload: &str| {
            let mesh = mesh(&[&base, policy]);
            let policies = mesh.policies_of(&Name::new("shop", workload));
            policies.covering(8080).len()
        };
        let of_preview = allow(&[attachment, SHOP]);
        assert_eq!(count(&of_preview, "blue"), 0, "{parents}");
        check(&[&base], &of_preview, &[]);

        let enforced = allow(&[attachment, SHOP, "routedBackends: Enforce"]);
        assert_eq!(count(&enforced, "blue"), 1, "{parents}");
        check(&[&base], &enforced, &closed);
        assert_eq!(count(&allow(&[WEB, SHOP]), "green"), 1, "{parents}");
    }
}

#[test]
fn a_policy_that_extends_from_the_smaller_share_or_another_header_gets_a_warning() {
    let of_next = allow(&["targetRef: {name: next}", SHOP]);
    let closed = [(Code::Closed, "shop/web, which now enforces it")];
    let weighted = "backendRefs: [{name: web, port: 80, weight: 9}, {name: next, port: 80}]";
    let weighted = next("green") + &route("r", AT_EDGE, &[weighted]);
    check(&[&weighted], &of_next, &closed);
    check(&[&weighted], &allow(&[WEB, SHOP]), &[]);

    let beta = PREVIEW.replace("preview", "beta").replace("next", "web");
    let by_headers = next("green") + &route("r", AT_EDGE, &[PREVIEW, &beta]);
    check(&[&by_headers], &of_next, &closed);
}

#[test]
fn the_warning_does_not_depend_on_the_order_of_service_route_and_workload() {
    let policy = allow(&[WEB, SHOP]);
    for app in ["green", "later"] {
        let next = next(app);
        for (route, expected) in [
            (route("r", OF_WEB, &[SEARCH, TO_WEB]), &CLOSED[..]),
            (route("r", OF_WEB, &[TO_BOTH]), &[]),
        ] {
            check(&[&policy], &format!("{next}{route}"), expected);
            check(&[&policy, &next], &route, expected);
            check(&[&policy, &route], &next, expected);
        }
    }
}

#[test]
fn a_mirror_gets_a_warning_if_it_runs_as_another_identity() {
    for (account, warnings) in [("web", 0), ("search", 1)] {
        let mut log = TestLog::founded();
        for (app, account) in [("blue", "web"), ("green", account)] {
            let registered = Instance {
                name: Name::new("shop", app),
                labels: [("app".to_owned(), app.to_owned())].into(),
                identity: format!("spiffe://test.mesh/ns/shop/sa/{account}"),
                ..instance(app, 1)
            };
            assert!(log.run(Command::Register(registered)).into_result().is_ok());
        }
        let objects = web("blue") + &next("green") + &allow(&[WEB, SHOP]);
        let before = write(log.state.mesh(), &objects);
        let mirror = route("r", OF_WEB, &[&format!("{TO_WEB}, {MIRROR}")]);
        let after = write(&before, &mirror);
        let found = find(&Change::new(&before, &after, &[]));
        assert_eq!(found.len(), warnings, "{found:?}");
    }
}

#[test]
fn finalization_names_the_policies_whose_backends_change() {
    let split = route("r", OF_WEB, &[TO_BOTH]);
    let policy = allow(&[WEB, SHOP]);
    let copy = policy.replace("name: p", "name: q");
    for (app, objects, is_named) in [
        ("green", policy.clone(), true),
        ("idle", policy.clone(), true),
        ("blue", policy.clone(), false),
        (
            "green",
            policy.clone() + &copy.replace("web", "next"),
            false,
        ),
        ("green", allow(&[SHOP]), false),
        ("green", allow(&[WEB, "rules: [{}]"]), false),
        ("green", allow(&[WEB, SHOP, "audit: true"]), false),
        (
            "green",
            allow(&[WEB, SHOP, "routedBackends: Exempt"]),
            false,
        ),
        (
            "green",
            allow(&[WEB, SHOP, "routedBackends: Enforce"]),
            false,
        ),
    ] {
        let mesh = mesh_at_level(POLICY_DEFAULTS_LEVEL - 1, &[&next(app), &split, &objects]);
        let found = extension_changes(&mesh, &|_| true);
        assert_eq!(found.len(), usize::from(is_named), "{app}: {objects}");
        assert!(extension_changes(&mesh, &|_| false).is_empty());
    }
}

#[test]
fn an_older_proxy_gets_the_extension_once_the_upgrade_is_finalized() {
    let previous = POLICY_DEFAULTS_LEVEL - 1;
    let objects = next("green") + &allow(&[WEB, SHOP]) + &route("r", OF_WEB, &[TO_BOTH]);
    let count = |mesh: &Mesh| {
        let served = mesh.at_level(previous);
        let policies = served.policies_of(&Name::new("shop", "green"));
        policies.covering(8080).len()
    };
    assert_eq!(count(&mesh_at_level(previous, &[&objects])), 0);
    assert_eq!(count(&mesh(&[&objects])), 1);
}
