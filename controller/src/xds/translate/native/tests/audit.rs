//! Policies that are only rehearsed, and what holds without any.

use xds_api::maille::v1::authorization_rule::Action;

use super::*;
use crate::model::Kind;

/// The one port of `bank/vault`, and the ports that nothing names: whether they need a match, and who would demand one.
fn demands(log: &Log) -> [(bool, String); 2] {
    let inbound = inbound(log);
    let port = &inbound.ports[0];
    [
        (port.default_deny, port.audited_by.clone()),
        (inbound.default_deny, inbound.default_audited_by),
    ]
}

fn inbound(log: &Log) -> v1::Inbound {
    let body = body(log, TypeUrl::Listener, "in/bank/vault").unwrap();
    own(&mut Listener::decode(body).unwrap().metadata)
}

fn by(name: &str) -> (bool, String) {
    (false, name.to_owned())
}

fn vault() -> Log {
    let mut log = Log::new();
    let vault = "apiVersion: maille.dev/v1alpha1\nkind: Workload\nmetadata: {name: vault, namespace: bank}\nspec: {ports: [{port: 80}]}\n";
    log.put(vault).accepted().unwrap();
    log
}

#[test]
fn a_rehearsed_policy_demands_nothing_and_is_named() {
    let mut log = vault();
    assert_eq!(demands(&log), [by(""), by("")]);
    for (name, spec) in [
        ("some", "rules: [{from: [{namespaces: [shop]}]}]"),
        ("no", "action: Deny, rules: [{to: [{ports: [80]}]}]"),
    ] {
        let policy = format!(
            "apiVersion: maille.dev/v1alpha1\nkind: AuthorizationPolicy\nmetadata: {{name: {name}, namespace: bank}}\nspec: {{audit: true, {spec}}}\n"
        );
        log.put(&policy).accepted().unwrap();
    }
    assert_eq!(demands(&log), [by("bank/some"), by("bank/some")]);
    let rules = &inbound(&log).ports[0].rules;
    let actions: Vec<Action> = rules.iter().map(|rule| rule.action()).collect();
    assert_eq!(actions, [Action::WouldDeny, Action::WouldAllow]);
}

#[test]
fn the_meshs_default_holds_where_no_policy_allows_anything() {
    let mut log = vault();
    let settings = |default: &str| {
        format!(
            "apiVersion: maille.dev/v1alpha1\nkind: MeshSettings\nmetadata: {{name: default, namespace: maille-system}}\nspec: {{defaultAuthorization: {default}}}\n"
        )
    };
    log.put(&settings("Audit")).accepted().unwrap();
    assert_eq!(demands(&log), [by("MeshSettings"), by("MeshSettings")]);
    log.put(&settings("Deny")).accepted().unwrap();
    let denied = || (true, String::new());
    assert_eq!(demands(&log), [denied(), denied()]);
    log.delete(Kind::MeshSettings, "maille-system", "default")
        .accepted()
        .unwrap();
    assert_eq!(demands(&log), [by(""), by("")]);
}
