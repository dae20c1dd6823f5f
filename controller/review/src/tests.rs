#![allow(clippy::unwrap_used)]

mod matches;

use std::collections::BTreeSet;

use super::*;
use crate::detachment::tests::{JWT, OF_WEB, mesh, object, route, service, web, write};
use controller_capabilities::Dependents;
use controller_model::testing::random::for_random_changes;
use controller_model::{Kind, manifest};

pub(crate) const SHOP: &str = "rules: [{from: [{namespaces: [shop]}]}]";
pub(crate) const WEB: &str = "targetRef: {name: web}";
const BLUE: &str = "selector: {matchLabels: {app: blue}}";

pub(crate) fn allow(fields: &[&str]) -> String {
    object(Kind::AuthorizationPolicy, "p", &fields.join(", "))
}

pub(crate) fn deny_by_default() -> String {
    object(
        Kind::MeshSettings,
        "maille-system/default",
        "defaultAuthorization: Deny",
    )
}

#[track_caller]
pub(crate) fn check(objects: &[&str], edit: &str, expected: &[(Code, &str)]) {
    let before = mesh(objects);
    let written = Vec::from_iter(
        manifest::read([("edit.yaml", edit)])
            .objects
            .into_iter()
            .map(|it| it.object),
    );
    let found = review(&before, &write(&before, edit), &written).findings;
    let mut pairs = found.iter().zip(expected);
    assert!(
        found.len() == expected.len()
            && pairs.all(|(it, (code, text))| it.code == *code && it.text.contains(text)),
        "{found:#?}"
    );
}

#[test]
fn a_review_of_the_dependents_finds_what_one_of_the_whole_mesh_does() {
    let mut codes = BTreeSet::new();
    for_random_changes(|before, after| {
        let mut change = Change::new(before, after, &[]);
        let found = change.review().findings;
        change.dependents = Dependents::all([before, after]);
        change.affected.servers.extend(
            after
                .instances()
                .keys()
                .chain(after.workloads().keys())
                .cloned(),
        );
        assert_eq!(found, change.review().findings);
        codes.extend(found.iter().map(|it| it.code));
    });
    assert!(
        codes.is_superset(
            &[
                Code::Bypassed,
                Code::Displaced,
                Code::Detached,
                Code::Closed
            ]
            .into()
        ),
        "{codes:?}"
    );
}

#[test]
fn the_dependents_of_an_edit_are_those_of_its_own_application() {
    let application = |name: &str| {
        let parent = OF_WEB.replace("web", name);
        [
            web(name).replace("name: web", &format!("name: {name}")),
            object(
                Kind::Workload,
                &format!("{name}, labels: {{app: {name}}}"),
                "",
            ),
            route(
                name,
                &parent,
                &[&format!("backendRefs: [{{name: {name}, port: 80}}]")],
            ),
            object(
                Kind::AuthorizationPolicy,
                name,
                &format!("targetRef: {{name: {name}}}, {SHOP}"),
            ),
        ]
    };
    let before = mesh(&[
        &allow(&[SHOP]),
        &application("mine").concat(),
        &application("other").concat(),
    ]);
    for object in application("mine") {
        let after = write(
            &before,
            &object.replace("metadata: {", "metadata: {annotations: {a: b}, "),
        );
        let change = Change::new(&before, &after, &[]);
        let objects = change.dependents.objects.iter().map(|key| &key.name);
        let names = BTreeSet::from_iter(
            objects
                .chain(&change.affected.servers)
                .map(|it| it.name.as_str()),
        );
        assert_eq!(names, ["mine"].into(), "{object}");
    }
}

#[test]
fn an_edit_that_opens_more_than_it_seems_to_is_named() {
    let policy = allow(&[WEB, SHOP]);
    let emptied = allow(&[WEB, "rules: [{from: []}]"]);
    check(&[&policy], &emptied, &[(Code::Opened, "every client")]);
    assert_eq!(
        manifest::read([("edit.yaml", &*emptied)]).warnings[0].path,
        "spec.rules[0].from"
    );
    check(
        &[&policy],
        &allow(&[WEB, "rules: [{from: [{namespaces: [shop, bank]}]}]"]),
        &[],
    );
    check(&[], &allow(&[WEB, "rules: [{}]"]), &[]);

    let [blocking, emptied] =
        [SHOP, "rules: [{}]"].map(|rules| allow(&[WEB, "action: Deny", rules]));
    check(&[&blocking], &emptied, &[(Code::Opened, "every client")]);

    let audited = allow(&[WEB, SHOP, "audit: true"]);
    check(
        &[&policy],
        &audited,
        &[(Code::Opened, "requests to Service/web")],
    );
    check(
        &[&policy, &deny_by_default()],
        &audited,
        &[(Code::Closed, "denies all clients")],
    );
    check(&[], &audited, &[]);
    check(&[&audited], &policy, &[]);
}

#[test]
fn a_service_that_leaves_a_selection_opens_or_closes() {
    let opened = [(
        Code::Detached,
        "shop/p no longer protects port 80 of Service shop/web",
    )];
    let policy = allow(&[BLUE, SHOP]);
    check(&[&policy], &web("green"), &opened);
    check(&[&policy], &web("later"), &opened);
    check(
        &[&allow(&["ports: [8080]", SHOP])],
        &service("blue", "port: 80, targetPort: 9090"),
        &[opened[0], (Code::Closed, "`targetPort: 9090`")],
    );
    check(
        &[&policy, &deny_by_default()],
        &web("green"),
        &[(Code::Closed, "port 80 of Service shop/web")],
    );
    let copy = policy
        .replace("name: p", "name: q")
        .replace("blue", "green");
    check(&[&policy, &copy], &web("green"), &[]);
}

#[test]
fn a_closed_port_is_named_unless_that_is_the_purpose() {
    let closed = [(
        Code::Closed,
        "port 80 of Service shop/web now denies all clients",
    )];
    check(&[], &deny_by_default(), &closed);
    check(&[&allow(&[WEB, SHOP])], &deny_by_default(), &[]);
    check(
        &[],
        &allow(&[BLUE, "rules: [{to: [{ports: [9090]}]}]"]),
        &closed,
    );
    check(&[], &allow(&[WEB]), &[]);
    check(&[], &allow(&[WEB, "action: Deny, rules: [{}]"]), &[]);
}

#[test]
fn a_port_that_is_closed_to_everyone_loses_no_protection() {
    let policies = allow(&[WEB, SHOP]) + &object(Kind::JwtPolicy, "p", &format!("{WEB}, {JWT}"));
    check(&[&policies, &deny_by_default()], &web("green"), &[]);
}

#[test]
fn check_fails_for_a_denying_canary_and_a_target_without_a_proxy() {
    let next = web("green").replace("name: web", "name: next");
    // The route of another namespace extends no policy.
    let canary = route(
        "desk/r",
        "parentRefs: [{kind: Service, name: web, namespace: shop}]",
        &["backendRefs: [{name: next, namespace: shop, port: 80}]"],
    );
    let bare = object(
        Kind::Workload,
        "bare, labels: {app: blue}",
        "addresses: [10.0.0.9]",
    );
    let base = next + &deny_by_default() + &allow(&[WEB, SHOP]);
    for (fault, code, remedy) in [
        (
            canary,
            Code::Closed,
            allow(&["targetRef: {name: next}", SHOP]).replace("name: p", "name: q"),
        ),
        (
            bare.clone(),
            Code::Detached,
            bare.replace("addresses: [10.0.0.9]", ""),
        ),
    ] {
        let found = |mesh: &Mesh| {
            Vec::from_iter(
                standing(mesh, &|_| true, &|_| true)
                    .iter()
                    .map(|it| (it.code, it.severity)),
            )
        };
        let broken = mesh(&[&base, &fault]);
        assert_eq!(found(&broken), [(code, Severity::Failure)]);
        assert_eq!(found(&write(&broken, &remedy)), []);
    }
}
