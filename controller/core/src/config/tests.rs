//! Tests of config resolution: defaults and error messages.
#![allow(clippy::unwrap_used)]

use super::resolve::resolve_on;
use super::*;

const MINIMAL: &str = "name: c1\ndataDir: /data\nsecrets: /secrets\ntrustDomain: mesh.local\nbootstrapExpect: 1\n\
                        listen: {xds: 127.0.0.1, peers: 127.0.0.1, admin: 127.0.0.1, health: 127.0.0.1}\n";

/// Asserts that each expected text appears in an error, and that there are no other errors.
fn check(text: &str, expected: &[&str]) {
    let errors = resolve(text).unwrap_err();
    let messages: Vec<String> = errors.iter().map(ToString::to_string).collect();
    for fragment in expected {
        assert!(
            messages.iter().any(|line| line.contains(fragment)),
            "`{fragment}` is not in {messages:#?}"
        );
    }
    assert_eq!(expected.len(), messages.len(), "{messages:#?}");
}

#[test]
fn defaults_are_filled_in_and_printed() {
    let config = resolve(MINIMAL).unwrap();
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

/// The configuration that the Helm chart gives to every controller.
const CHART_CONFIG: &str = "dataDir: /data\nsecrets: /secrets\ntrustDomain: mesh.local\nbootstrapExpect: 3\nadvertise: {domain: peers.system.svc}\n";

#[test]
fn numbered_controllers_share_one_file() {
    let config = resolve_on("maille-controller-2", CHART_CONFIG).unwrap();
    assert_eq!("maille-controller-2", config.name);
    let address =
        |number: u32, port: u16| format!("maille-controller-{number}.peers.system.svc:{port}");
    let advertised = [
        &config.advertise.xds,
        &config.advertise.peers,
        &config.advertise.admin,
    ];
    assert_eq!(
        [&address(2, 4700), &address(2, 4701), &address(2, 4702)],
        advertised
    );
    assert_eq!(
        [address(0, 4701), address(1, 4701), address(2, 4701)],
        config.peers[..]
    );
    assert!(config.peers_are_members);
    // Explicit values take precedence over those derived from the host name.
    let explicit = format!("{CHART_CONFIG}name: c1\npeers: ['c2:1', 'c3:1']\n");
    let config = resolve_on("C_1", &explicit).unwrap();
    assert_eq!(("c1", 2), (config.name.as_str(), config.peers.len()));
    assert!(!config.peers_are_members);
}

#[test]
fn values_not_derivable_from_the_host_name_are_required() {
    let error_text = |host: &str, text: &str| {
        let errors = resolve_on(host, text).unwrap_err();
        let messages: Vec<String> = errors.iter().map(ToString::to_string).collect();
        messages.join("\n")
    };
    let messages = error_text("C_1", CHART_CONFIG);
    assert!(
        messages.contains("name: is missing, and the host name `C_1`"),
        "{messages}"
    );
    let messages = error_text("c1", CHART_CONFIG);
    assert!(
        messages.contains("peers: lists 0 of the controllers"),
        "{messages}"
    );
    let messages = error_text("c-1", &CHART_CONFIG.replace("peers.system.svc", ".svc."));
    assert!(
        messages.contains("`.svc.` is not a valid domain"),
        "{messages}"
    );
}

#[test]
fn keep_log_defaults_to_half_of_a_low_snapshot_threshold() {
    let config = resolve(&format!("{MINIMAL}snapshotEvery: 200\n")).unwrap();
    assert_eq!((200, 100), (config.snapshot_every, config.keep_log));
}

#[test]
fn all_errors_are_reported_at_once() {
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
fn null_field_counts_as_missing() {
    let text = MINIMAL.replace("dataDir: /data", "dataDir:");
    check(&text, &["dataDir: is missing: set it to the directory"]);
}

#[test]
fn cross_field_constraints_are_validated() {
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
        ("bootstrapExpect: 1\nraftMultiplier: 11", "use 1 to 10"),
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
        let text = MINIMAL.replace("bootstrapExpect: 1", change);
        let messages = resolve(&text)
            .unwrap_err()
            .iter()
            .map(ToString::to_string)
            .collect::<Vec<_>>()
            .join("\n");
        assert!(
            messages.contains(expected),
            "{change}: `{expected}` is not in {messages}"
        );
    }
}

#[test]
fn injection_section_has_defaults_and_loads_on_its_own() {
    let injection = "injection:\n  proxyImage: p:1\n  initImage: i:1\n  controllers: ['a:4700']\n  defaults: {proxy-workers: 2, native-sidecar: enabled, proxy-log-level: info}\n";
    let text = format!(
        "{MINIMAL}kubernetes: {{credentials: pod}}\nwebhook: {{listen: 0.0.0.0}}\n{injection}"
    );
    let config = resolve(&text).unwrap();
    let webhook = config.webhook.unwrap();
    assert_eq!("0.0.0.0:8443", webhook.listen.to_string());
    assert_eq!("maille-system", webhook.namespace());
    let loaded = config.injection.unwrap();
    assert!(loaded.native_sidecars && !loaded.cni && !loaded.linkerd_compat);
    assert_eq!("2", loaded.defaults["proxy-workers"]);

    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("controller.yaml");
    // The rest of the file is for another host.
    std::fs::write(
        &file,
        format!("trustDomain: mesh.local\ndataDir: 7\n{injection}"),
    )
    .unwrap();
    assert_eq!(
        ("mesh.local".to_owned(), loaded),
        InjectionConfig::load(&file).unwrap()
    );
}

#[test]
fn invalid_yaml_is_rejected_with_its_line() {
    let messages = resolve("name: [").unwrap_err()[0].to_string();
    assert!(
        messages.contains("is not valid YAML") && messages.contains("line"),
        "{messages}"
    );
    check("name: c1\nname: c2\n", &["is not valid YAML"]);
}

#[test]
fn an_external_ca_is_read_in_the_forms_that_vault_shows() {
    let vault = "address: 'https://vault:8200/', path: /v1/pki/root/sign-intermediate";
    let login = "jwt: {mount: auth/east/, role: mesh, tokenFile: /token}";
    let config = resolve(&format!(
        "{MINIMAL}externalCA: {{vault: {{{vault}, {login}}}}}"
    ))
    .unwrap();
    let yaml = config.to_yaml();
    for line in [
        "vault:8200",
        "path: pki/root/",
        "mount: east\n",
        "lifetimeSeconds: 31536000",
    ] {
        assert!(yaml.contains(line) && !yaml.contains("8200/"), "{yaml}");
    }
}

#[test]
fn an_external_ca_that_cannot_work_is_rejected() {
    let check = |section: &str, expected: &[&str]| check(&format!("{MINIMAL}{section}"), expected);
    check(
        "externalCA: {lifetime: 1d}",
        &["7d to 3650d", "exactly one of `vault`"],
    );
    check(
        "externalCA: {vault: {address: vault, path: pki/sign/web}}",
        &[
            "must be a URL",
            "cannot sign a CA",
            "exactly one of `tokenFile`",
        ],
    );
    check(
        "root: {certificate: a, key: b}\nexternalCA: {renewBefore: 365d, certManager: {name: a}}",
        &[
            "conflicts with `root`",
            "less than `lifetime`",
            "requires the section `kubernetes`",
        ],
    );
    check(
        "bundleEndpoint: {listen: '127.0.0.1:4700', key: a}",
        &["listen.xds already uses", "set both"],
    );
}
