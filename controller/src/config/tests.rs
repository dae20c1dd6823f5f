//! The configuration as data: what it resolves to, and what is refused with which words.
#![allow(clippy::unwrap_used)]

use super::resolve::resolve_on;
use super::*;

const SMALLEST: &str = "name: c1\ndataDir: /data\nsecrets: /secrets\ntrustDomain: mesh.local\nbootstrapExpect: 1\n\
                        listen: {xds: 127.0.0.1, peers: 127.0.0.1, admin: 127.0.0.1, health: 127.0.0.1}\n";

/// Every expected text stands in one of the mistakes, and there are no more mistakes than texts.
fn check(text: &str, expected: &[&str]) {
    let mistakes = resolve(text).unwrap_err();
    let shown: Vec<String> = mistakes.iter().map(ToString::to_string).collect();
    for words in expected {
        assert!(
            shown.iter().any(|line| line.contains(words)),
            "`{words}` is not in {shown:#?}"
        );
    }
    assert_eq!(expected.len(), shown.len(), "{shown:#?}");
}

#[test]
fn defaults_are_filled_in_and_the_resolved_value_can_be_printed_and_read_back_by_a_person() {
    let config = resolve(SMALLEST).unwrap();
    assert_eq!("127.0.0.1:4700", config.advertise.xds);
    assert_eq!(4704, config.listen.health.port());
    assert_eq!((10_000, 5_000), (config.snapshot_every, config.keep_log));
    assert_eq!(10, config.move_streams_above);
    assert_eq!(Path::new("/data/admin.sock"), config.admin_socket);
    let yaml = config.to_yaml();
    assert!(
        yaml.contains("leafLifetimeSeconds: 86400")
            && yaml.contains("renewExpiredForSeconds: 259200")
            && yaml.contains("keepIssuanceSeconds: 7776000")
            && yaml.contains("trustDomain: mesh.local"),
        "{yaml}"
    );
}

/// What a chart gives to every controller alike.
const POD: &str = "dataDir: /data\nsecrets: /secrets\ntrustDomain: mesh.local\nbootstrapExpect: 3\nadvertise: {domain: peers.system.svc}\n";

#[test]
fn one_file_serves_several_controllers_that_are_numbered() {
    let config = resolve_on("maille-controller-2", POD).unwrap();
    assert_eq!("maille-controller-2", config.name);
    let at = |number: u32, port: u16| format!("maille-controller-{number}.peers.system.svc:{port}");
    let advertised = [
        &config.advertise.xds,
        &config.advertise.peers,
        &config.advertise.admin,
    ];
    assert_eq!([&at(2, 4700), &at(2, 4701), &at(2, 4702)], advertised);
    assert_eq!([at(0, 4701), at(1, 4701), at(2, 4701)], config.peers[..]);
    assert!(config.peers_are_members);
    // What is written goes before what follows from the host's name.
    let written = format!("{POD}name: c1\npeers: ['c2:1', 'c3:1']\n");
    let config = resolve_on("C_1", &written).unwrap();
    assert_eq!(("c1", 2), (config.name.as_str(), config.peers.len()));
    assert!(!config.peers_are_members);
}

#[test]
fn what_cannot_follow_from_the_hosts_name_is_asked_for() {
    let refused = |host: &str, text: &str| {
        let mistakes = resolve_on(host, text).unwrap_err();
        let shown: Vec<String> = mistakes.iter().map(ToString::to_string).collect();
        shown.join("\n")
    };
    let shown = refused("C_1", POD);
    assert!(
        shown.contains("name: is missing, and the host name `C_1`"),
        "{shown}"
    );
    let shown = refused("c1", POD);
    assert!(
        shown.contains("peers: lists 0 of the controllers"),
        "{shown}"
    );
    let shown = refused("c-1", &POD.replace("peers.system.svc", ".svc."));
    assert!(shown.contains("`.svc.` is not a valid domain"), "{shown}");
}

#[test]
fn a_lower_snapshot_threshold_keeps_half_of_it() {
    let config = resolve(&format!("{SMALLEST}snapshotEvery: 200\n")).unwrap();
    assert_eq!((200, 100), (config.snapshot_every, config.keep_log));
}

#[test]
fn every_mistake_is_reported_at_once() {
    check(
        "name: C_1\nbootstrapExpect: 2\nlisten:\n  xds: nowhere\n  health: 127.0.0.1:4701\n  peers: 127.0.0.1\nleafLifetime: 1y\nnmae: c1\n",
        &[
            "line 1: name: `C_1` is not a valid name",
            "line 8: nmae: is not a known field; known fields: name, dataDir",
            "dataDir: is missing",
            "secrets: is missing",
            "trustDomain: is missing",
            "listen.xds: `nowhere` is not a valid listen address",
            "listen.health: is 127.0.0.1:4701, which listen.peers already uses",
            "line 2: bootstrapExpect: is 2; use 1, 3 or 5",
            "line 7: leafLifetime: `1y` is ",
            "advertise.xds: is missing",
            "advertise.admin: is missing",
        ],
    );
}

#[test]
fn a_field_with_nothing_behind_it_is_missing() {
    let text = SMALLEST.replace("dataDir: /data", "dataDir:");
    check(&text, &["dataDir: is missing: set it to the directory"]);
}

#[test]
fn relations_between_fields_are_checked() {
    for (change, expected) in [
        (
            "bootstrapExpect: 1\njoinTokenFile: /t",
            "a controller either bootstraps a cluster or joins one",
        ),
        (
            "bootstrapExpect: 3\npeers: ['a:1']",
            "lists 1 of the controllers, but bootstrapExpect is 3",
        ),
        (
            "joinTokenFile: /t",
            "list the peer address of at least one controller",
        ),
        (
            "",
            "set the number of controllers that bootstrap the cluster",
        ),
        (
            "bootstrapExpect: 1\npeers: ['a']",
            "`a` is not a valid `host:port`",
        ),
        (
            "bootstrapExpect: 1\npeers: ['::1:5']",
            "put an IPv6 address in brackets",
        ),
        ("bootstrapExpect: -1", "must be an integer"),
        (
            "bootstrapExpect: 1\nroot: {key: /k}",
            "root.certificate: is missing",
        ),
        (
            "bootstrapExpect: 1\nlog: {level: '=,', format: xml}",
            "`xml` is not a log format",
        ),
        (
            "bootstrapExpect: 1\nlog: {level: off}",
            "log.level: must be a string; put it in quotes",
        ),
        ("bootstrapExpect: 1\nleafLifetime: 30s", "use 1m to 48h"),
        (
            "bootstrapExpect: 1\nrenewExpiredFor: 721h",
            "use 0s to 720h",
        ),
        (
            "bootstrapExpect: 1\nacceptPerSecond: 0",
            "is 0; use 1 or more, or omit it for the default of 500",
        ),
        (
            "bootstrapExpect: 1\nmoveStreamsAbove: 0",
            "is 0; use 1 or more, or omit it for the default of 10",
        ),
        (
            "bootstrapExpect: 1\nloadReportSeconds: 0",
            "is 0; use 1 to 60, or omit it for the default of 10",
        ),
        ("bootstrapExpect: 1\nloadReportSeconds: 61", "use 1 to 60"),
        ("bootstrapExpect: 1\nsnapshotEvery: 0", "must be 1 or more"),
        (
            "bootstrapExpect: 1\nkubernetes: {credentials: token}",
            "`token` is not supported; use `pod`, or set `kubeconfig`",
        ),
        (
            "bootstrapExpect: 1\nkubernetes: {credentials: pod, kubeconfig: /k}",
            "conflicts with `kubeconfig`; remove one of the two",
        ),
        (
            "bootstrapExpect: 1\nwebhook: {listen: '127.0.0.1:4702'}",
            "webhook: requires `kubernetes`",
        ),
        (
            "bootstrapExpect: 1\nwebhook: {listen: '127.0.0.1:4702'}",
            "is 127.0.0.1:4702, which listen.admin already uses",
        ),
        (
            "bootstrapExpect: 1\nwebhook: {service: maille-webhook}",
            "use `maille-webhook.maille-system.svc`",
        ),
        (
            "bootstrapExpect: 1\nwebhook: {service: a.b.svc}",
            "injection: is missing: configure sidecar injection",
        ),
        (
            "bootstrapExpect: 1\ninjection: {nativeSidecars: 1, imagePullPolicy: Sometimes}",
            "injection.controllers: is missing",
        ),
        (
            "bootstrapExpect: 1\ninjection: {nativeSidecars: 1, imagePullPolicy: Sometimes}",
            "injection.nativeSidecars: must be `true` or `false`",
        ),
        (
            "bootstrapExpect: 1\ninjection: {nativeSidecars: 1, imagePullPolicy: Sometimes}",
            "`Sometimes` is not a pull policy",
        ),
    ] {
        let text = SMALLEST.replace("bootstrapExpect: 1", change);
        let shown = resolve(&text)
            .unwrap_err()
            .iter()
            .map(ToString::to_string)
            .collect::<Vec<_>>()
            .join("\n");
        assert!(
            shown.contains(expected),
            "{change}: `{expected}` is not in {shown}"
        );
    }
}

#[test]
fn what_pods_get_is_read_with_its_defaults_and_can_be_read_alone() {
    let injection = "injection:\n  proxyImage: p:1\n  initImage: i:1\n  controllers: ['a:4700']\n  defaults: {proxy-workers: 2, native-sidecar: enabled, proxy-log-level: info}\n";
    let text = format!(
        "{SMALLEST}kubernetes: {{credentials: pod}}\nwebhook: {{listen: 0.0.0.0}}\n{injection}"
    );
    let config = resolve(&text).unwrap();
    let webhook = config.webhook.unwrap();
    assert_eq!("0.0.0.0:8443", webhook.listen.to_string());
    assert_eq!("maille-system", webhook.namespace());
    let read = config.injection.unwrap();
    assert!(read.native_sidecars && !read.cni && !read.linkerd_compat);
    assert_eq!("2", read.defaults["proxy-workers"]);

    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("controller.yaml");
    // The rest is of another host.
    std::fs::write(
        &file,
        format!("trustDomain: mesh.local\ndataDir: 7\n{injection}"),
    )
    .unwrap();
    assert_eq!(
        ("mesh.local".to_owned(), read),
        Injection::load(&file).unwrap()
    );
}

#[test]
fn text_that_is_no_yaml_is_refused_with_its_place() {
    let shown = resolve("name: [").unwrap_err()[0].to_string();
    assert!(
        shown.contains("is not valid YAML") && shown.contains("line"),
        "{shown}"
    );
    check("name: c1\nname: c2\n", &["is not valid YAML"]);
}
