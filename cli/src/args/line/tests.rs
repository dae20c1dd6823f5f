#![allow(clippy::unwrap_used)]

use clap::CommandFactory;

use super::*;

fn read(line: &str) -> Result<Arguments, clap::Error> {
    let words = ["maille"].into_iter().chain(line.split(' '));
    parse(&Arguments::command(), words.map(OsString::from))
}

/// Checks the debug form of the parsed line, which names each field with its value.
fn check(line: &str, expected: &str) {
    let arguments = read(line).unwrap_or_else(|error| panic!("{line}: {error}"));
    let found = format!("{:?} {:?}", arguments.global.reach, arguments.command);
    assert!(found.contains(expected), "{line}: {found}");
}

fn check_error(line: &str, expected: &str) {
    let error = read(line).unwrap_err();
    assert_eq!(error.exit_code(), 2, "{line}");
    assert!(error.to_string().contains(expected), "{line}: {error}");
}

#[test]
fn all_flags_share_one_duration_syntax() {
    check("status --timeout 1.5s", "timeout: Some(1.5s)");
    check("check --wait 1m30s", "wait: 90s");
    check("apply -f x --wait=1.5s", "wait: Some(1.5s)");
    check("ca log --since 7d", "since: Some(604800s)");
    check("ca revoke x --reason y --for 7d", "lifetime: Some(604800s)");
    check("token create -s a --lifetime 7d", "lifetime: 604800,");
    check("stat -t 1m30s", "time_window: 90 }");
    check("envoy run --config x --drain-time 1m30s", "drain_time: 90s");
    check("dev --outage 1m30s", "outage: 90,");
    check("dev --seconds 1m30s", "seconds: Some(90)");
    check_error("stat -t 24h1s", "from 10s to 24h");
    check_error("authz suggest -t 24h1s", "from 10s to 24h");
    check_error("token create -s a --lifetime 100000d", "at most");
    check_error("apply -f x --wait=0s", "must not be zero");
}

#[test]
fn bare_seconds_still_work() {
    check("status --timeout 5", "timeout: Some(5s)");
    check("check --wait 0", "wait: 0ns");
    check("token create -s a --lifetime 600", "lifetime: 600,");
    check("stat -t 30", "time_window: 30 }");
    check("dev --outage 5 --seconds 7", "outage: 5,");
}

#[test]
fn a_fraction_of_a_second_does_not_become_forever() {
    check("ca revoke x --reason y --for 500ms", "lifetime: Some(1s)");
    check("token create -s a --lifetime 500ms", "lifetime: 1,");
}

#[test]
fn wait_takes_its_timeout_from_the_next_word_only_if_that_is_one() {
    check("apply --wait 30s -f x", "wait: Some(30s)");
    check("rollout finish --wait 1m30s", "wait: Some(90s)");
    check("delete svc api --wait 30s", r#"words: ["svc", "api"]"#);
    check("delete --wait svc api", r#"words: ["svc", "api"]"#);
    check("delete --wait svc api", "wait: Some(60s)");
    check(
        "ca revoke --reason y --wait 0123456789012345678901d",
        "wait: Some(60s)",
    );
    check("envoy run --config x -- --wait 1s", r#"["--wait", "1s"]"#);
    check_error("delete svc api --wait 30", "needs a unit");
}

#[test]
fn the_namespace_may_appear_anywhere() {
    for command in [
        "get svc",
        "describe svc",
        "delete svc api",
        "apply -f x",
        "diff -f x",
        "routes",
        "stat",
        "proxy --pod web status",
        "token create -s web",
    ] {
        check(&format!("-n shop {command}"), r#"namespace: "shop""#);
        check(&format!("{command} -n shop"), r#"namespace: "shop""#);
    }
    check("token -n shop create -s web", r#"namespace: "shop""#);
    check("-n shop proxies", r#"namespace: Some("shop")"#);
    check("-n shop proxies -A", "namespace: None");
    check("-n shop status", "Status");
    check_error("uninstall -n test", "--control-plane-namespace");
}

#[test]
fn kinds_and_names_combine_as_in_kubectl() {
    for (words, expected) in [
        ("svc", "svc:"),
        ("svc web", "svc:web"),
        ("svc/web", "svc:web"),
        ("svc,tp", "svc: tp:"),
        ("svc,tp a b", "svc:a svc:b tp:a tp:b"),
        ("svc/a tp/b", "svc:a tp:b"),
        ("svc shop/a b", "shop:svc:a svc:b"),
        ("shop/svc/a tp/b", "shop:svc:a tp:b"),
    ] {
        let Command::Get(get) = read(&format!("get {words}")).unwrap().command else {
            panic!("{words} is not parsed as get");
        };
        let targets = get.selection.targets().unwrap().into_iter();
        let found: Vec<_> = targets
            .map(|it| Vec::from_iter(it.namespace.into_iter().chain([it.kind, it.name])).join(":"))
            .collect();
        assert_eq!(found.join(" "), expected);
    }
    for words in ["svc svc/web", "svc/a b", "svc /web", "a/b/c/d"] {
        check_error(&format!("get {words}"), "write either");
    }
    check_error("get svc web -l app=web", "cannot be combined");
}

#[test]
fn delete_never_selects_a_whole_kind_by_accident() {
    // An unset shell variable gives the empty name or selector.
    for line in ["delete svc", "delete svc ", "delete svc/", "delete svc -l "] {
        check_error(line, "specify the NAME");
    }
}

#[test]
fn unsupported_formats_are_rejected() {
    check_error("status -o name", "works only with get");
    check_error("install -o jsonpath={.kind}", "does not support");
    check_error("describe svc -o json", "maille get");
    check_error("get svc -o jsonpath={.kind", "expected `}`");
    check_error("get svc -o xml", "jsonpath=TEMPLATE");
}

#[test]
fn help_is_a_command() {
    let help = read("help ca revoke").unwrap_err();
    assert_eq!(help.exit_code(), 0);
    assert!(help.to_string().contains("--reason"), "{help}");
}
