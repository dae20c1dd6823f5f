//! Tests of configuration files with several workloads.

use super::{Config, ProxyConfig, WORKLOAD};

const MULTIPLE: &str = "
controllers: [c1:4700]
trustDomain: mesh.local
workloads:
- namespace: shop
  name: web-1
  serviceAccount: web
  users: [root, 2000-2999]
  joinTokenFile: /etc/maille/web.token
  labels: {app: web}
  addresses: [10.0.0.1]
  ports: [{port: 8080, protocol: http, health: {tcp: {}}}]
- namespace: bank
  name: web-1
  users: 1001
  joinToken: maille1.c2VjcmV0
  dataDir: /data/bank
  addresses: [10.0.0.1]
  locality: eu/a
  ports: [{name: http, port: 9090}]
- {namespace: shop, name: cron, addresses: [10.0.0.1]}
listen: {mesh: 10.0.0.1:14743}
workers: 2
";

#[test]
fn each_workload_gets_a_complete_config() {
    let parsed: ProxyConfig = MULTIPLE.parse().unwrap();
    let directories: Vec<_> = parsed
        .workloads()
        .iter()
        .map(|entry| {
            (
                entry.workload.node(),
                entry.data_directory.to_str().unwrap(),
            )
        })
        .collect();
    let node = str::to_owned;
    assert_eq!(
        directories,
        [
            (node("shop/web-1"), "/var/lib/maille-proxy/shop.web-1"),
            (node("bank/web-1"), "/data/bank"),
            (node("shop/cron"), "/var/lib/maille-proxy/shop.cron"),
        ]
    );
    for entry in parsed.workloads() {
        assert_eq!((entry.workers, entry.advertise.mesh_port), (2, 14743));
        assert_eq!(entry.trust_domain.as_deref(), Some("mesh.local"));
    }
    let yaml = parsed.to_yaml();
    assert!(!yaml.contains("c2VjcmV0"), "{yaml}");
    insta::assert_snapshot!(yaml);
}

#[test]
fn multiple_workloads_round_trip() {
    let text = MULTIPLE.replace("joinToken: maille1.c2VjcmV0", "joinTokenFile: /t");
    let parsed: ProxyConfig = text.parse().unwrap();
    let reparsed: ProxyConfig = parsed.to_yaml().parse().unwrap();
    assert_eq!(parsed.to_yaml(), reparsed.to_yaml());
    let users = |parsed: &ProxyConfig| parsed.workloads()[0].workload.users.clone();
    assert_eq!(users(&parsed), users(&reparsed));
}

#[test]
fn only_a_sidecar_serves_multiple_workloads() {
    let error = MULTIPLE.parse::<Config>().unwrap_err().to_string();
    assert!(error.starts_with("workloads: only a sidecar"), "{error}");
    let agent = format!("{MULTIPLE}agent: {{kind: grpc}}");
    check(
        &agent,
        &["agent: requires a single workload; remove agent, or use workload instead of workloads"],
    );
}

/// Checks that `text` is rejected with exactly these errors.
fn check(text: &str, expected: &[&str]) {
    let error = text.parse::<ProxyConfig>().unwrap_err();
    let lines: Vec<String> = error.errors.iter().map(ToString::to_string).collect();
    assert_eq!(lines, expected, "for {text}");
}

#[test]
fn workloads_list_and_per_workload_fields_are_validated() {
    let entry = "{namespace: shop, name: a, addresses: [10.0.0.1]}";
    check(
        &format!("controllers: [c1:4700]\n{WORKLOAD}\nworkloads: [{entry}]"),
        &["workloads: cannot be combined with workload; remove one of them"],
    );
    check(
        "controllers: [c1:4700]\nworkloads: []",
        &["workloads: must contain at least one workload"],
    );
    check(
        &format!("joinTokenFile: /t\nworkloads: [{entry}]"),
        &[
            "controllers: is missing; it is required with workloads",
            "joinTokenFile: must be set per workload",
        ],
    );
    check(
        "controllers: [c1:4700]\nworkload: {namespace: shop, name: a, addresses: [10.0.0.1], users: [1]}",
        &[
            "workload.users: unknown field; valid fields are: namespace, name, serviceAccount, labels, addresses, locality, ports",
        ],
    );
    check(
        "controllers: [c1:4700]\nworkloads:\n- {namespace: shop, name: a, addresses: [10.0.0.1], serviceAccount: We.b, users: [5-3, 7, 6-8, '-1']}",
        &[
            "workloads[0].serviceAccount: \"We.b\": must be 1 to 253 characters of a-z, 0-9, - and ., and each dot-separated part must start and end with a letter or digit",
            "workloads[0].users[0]: \"5-3\": must be a range from a lower to a higher number",
            "workloads[0].users[3]: \"-1\": no such user in /etc/passwd; use the numeric UID for a user that is defined elsewhere",
            "workloads[0].users: 6-8 and 7 overlap",
        ],
    );
}

#[test]
fn conflict_errors_name_both_workloads() {
    let text = |first: &str, second: &str| {
        format!(
            "controllers: [c1:4700]\nworkloads:\n- {{namespace: shop, name: a, addresses: [10.0.0.1], {first}}}\n- {{namespace: shop, name: b, addresses: [10.0.0.1], {second}}}"
        )
    };
    for (first, second, expected) in [
        (
            "ports: [{port: 80}]",
            "ports: [{port: 81}, {port: 80, application: '127.0.0.1:9000'}]",
            "shop/a and shop/b both use port 80; change one of the ports, and set its application to the address that the application listens on",
        ),
        (
            "ports: [{port: 80, application: '127.0.0.1:8080'}]",
            "ports: [{port: 8080}]",
            "port 80 of shop/a and port 8080 of shop/b have the same application address 127.0.0.1:8080; an application can belong to only one workload",
        ),
        (
            "users: [1, 10-20]",
            "users: [15-30]",
            "shop/a and shop/b both list the users 15-20; a user can belong to only one workload",
        ),
        (
            "dataDir: /d",
            "dataDir: /d",
            "shop/a and shop/b have the same dataDir /d; give each its own",
        ),
        ("users: [1]", "name: a", "shop/a is listed twice"),
    ] {
        let text = match second {
            "name: a" => text(first, "locality: x").replace("name: b", "name: a"),
            _ => text(first, second),
        };
        check(&text, &[&format!("workloads: {expected}")]);
    }
    let looping = text(
        "ports: [{port: 80, application: '0.0.0.0:4743'}]",
        "users: [1]",
    );
    let text = format!("{looping}\nlisten: {{mesh: '0.0.0.0:4743'}}");
    check(
        &text,
        &["workloads[0].ports: application 0.0.0.0:4743 is the proxy's own listen address"],
    );
}
