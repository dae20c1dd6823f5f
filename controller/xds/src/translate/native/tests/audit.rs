//! Tests of audit-mode policies and of the default authorization.

use xds_api::maille::v1::authorization_rule::Action;

use super::*;
use controller_model::Kind;

/// Returns `default_deny` and `audited_by` for the only port of `bank/vault` and for unlisted
/// ports.
fn defaults(log: &TestLog) -> [(bool, String); 2] {
    let inbound = inbound(log);
    let port = &inbound.ports[0];
    [
        (port.default_deny, port.audited_by.clone()),
        (inbound.default_deny, inbound.default_audited_by),
    ]
}

fn inbound(log: &TestLog) -> v1::Inbound {
    let body = body(log, TypeUrl::Listener, "in/bank/vault").unwrap();
    take_metadata(&mut Listener::decode(body).unwrap().metadata)
}

fn audited_by(name: &str) -> (bool, String) {
    (false, name.to_owned())
}

fn vault() -> TestLog {
    let mut log = TestLog::new();
    let vault = "apiVersion: maille.dev/v1alpha1\nkind: Workload\nmetadata: {name: vault, namespace: bank}\nspec: {ports: [{port: 80}]}\n";
    log.put(vault).into_result().unwrap();
    log
}

#[test]
fn audit_policy_denies_nothing_and_is_reported() {
    let mut log = vault();
    assert_eq!(defaults(&log), [audited_by(""), audited_by("")]);
    for (name, spec) in [
        ("some", "rules: [{from: [{namespaces: [shop]}]}]"),
        ("no", "action: Deny, rules: [{to: [{ports: [80]}]}]"),
    ] {
        let policy = format!(
            "apiVersion: maille.dev/v1alpha1\nkind: AuthorizationPolicy\nmetadata: {{name: {name}, namespace: bank}}\nspec: {{audit: true, {spec}}}\n"
        );
        log.put(&policy).into_result().unwrap();
    }
    assert_eq!(
        defaults(&log),
        [audited_by("bank/some"), audited_by("bank/some")]
    );
    let rules = &inbound(&log).ports[0].rules;
    let actions: Vec<Action> = rules.iter().map(|rule| rule.action()).collect();
    assert_eq!(actions, [Action::WouldDeny, Action::WouldAllow]);
}

#[test]
fn mesh_default_applies_without_an_allow_policy() {
    let mut log = vault();
    let settings = |default: &str| {
        format!(
            "apiVersion: maille.dev/v1alpha1\nkind: MeshSettings\nmetadata: {{name: default, namespace: maille-system}}\nspec: {{defaultAuthorization: {default}}}\n"
        )
    };
    log.put(&settings("Audit")).into_result().unwrap();
    assert_eq!(
        defaults(&log),
        [audited_by("MeshSettings"), audited_by("MeshSettings")]
    );
    log.put(&settings("Deny")).into_result().unwrap();
    let denied = || (true, String::new());
    assert_eq!(defaults(&log), [denied(), denied()]);
    log.delete(Kind::MeshSettings, "maille-system", "default")
        .into_result()
        .unwrap();
    assert_eq!(defaults(&log), [audited_by(""), audited_by("")]);
}
