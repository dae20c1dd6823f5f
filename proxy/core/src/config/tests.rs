//! Tests of configuration parsing, validation errors and printing.
#![allow(clippy::unwrap_used)]

use super::{ClientAddress, Config, ProxyConfig};
use proxy_rules::filter::ForwardedFor;

mod gateways;
mod pods;
mod multiple_workloads;

const WORKLOAD: &str = "workload: {namespace: shop, name: web-1, addresses: [10.0.0.1]}";

fn full_config() -> &'static str {
    "
controllers: [c1:4700, '[fd00::1]:4700']
controllerResolvers: 10.96.0.10
joinTokenFile: /etc/maille/token
dataDir: /data
trustDomain: mesh.local
workload:
  namespace: shop
  name: web-1
  labels: {app: web, version: '1'}
  addresses: '10.0.0.1,fd00::'
  locality: eu/a
  ports:
  - {name: http, port: 8080, protocol: http, application: '127.0.0.1:9090', health: {http: {path: /up}, interval: 2s, timeout: 500ms, healthyAfter: 2, unhealthyAfter: 4}}
  - {port: 5432, protocol: tcp, health: {tcp: {}}}
  - {port: 9000, protocol: grpc, health: {grpc: {service: shop.Orders}}}
  - {port: 9001, health: {exec: {command: [/usr/bin/pg_isready, -q]}}}
listen:
  outbound: []
  mesh: 10.0.0.1:14743
  dns: ['127.0.0.1:14753']
  admin: 127.0.0.1:14790
  metrics: ['0.0.0.0:14791']
advertise: {meshPort: 24743}
egress: deny
redirection: required
resolvers: [10.0.0.2, '10.0.0.3:5353']
http: {unreachableTimeout: 30s}
tcp: {deadPeerTimeout: 1m}
workers: 2
drainTimeout: 1m
drainDelay: 200ms
log: info,maille_proxy::xds=debug
logFormat: json
agent: {socket: '@shop-web', kind: grpc, files: /run/maille/files, port: 4795}
"
}

#[test]
fn resolved_config_shows_every_default() {
    let config: Config = format!("controllers: [c1:4700]\n{WORKLOAD}")
        .parse()
        .unwrap();
    insta::assert_snapshot!(config.to_yaml());
}

#[test]
fn resolved_config_shows_every_setting() {
    let config: Config = full_config().parse().unwrap();
    insta::assert_snapshot!(config.to_yaml());
}

#[test]
fn resolved_config_round_trips() {
    let config: Config = full_config().parse().unwrap();
    let reparsed: Config = config.to_yaml().parse().unwrap();
    assert_eq!(config.to_yaml(), reparsed.to_yaml());
    assert_eq!(config.workload, reparsed.workload);
}

#[test]
fn the_join_token_is_never_printed() {
    let text = format!("joinToken: maille1.c2VjcmV0\n{WORKLOAD}");
    let config: Config = text.parse().unwrap();
    assert!(!config.to_yaml().contains("c2VjcmV0"));
    assert!(!format!("{config:?}").contains("c2VjcmV0"));
}

/// Checks that `text` is rejected with exactly these errors.
fn check(text: &str, expected: &[&str]) {
    let error = text.parse::<Config>().unwrap_err();
    let lines: Vec<String> = error.errors.iter().map(ToString::to_string).collect();
    assert_eq!(lines, expected, "for {text}");
}

#[test]
fn addresses_are_optional_on_a_host() {
    let text = "controllers: [c1:4700]\nworkload: {namespace: shop, name: web-1}";
    let config: Config = text.parse().unwrap();
    assert!(config.workload.addresses.is_empty());
    assert!(!config.to_yaml().contains("addresses"));
    check(
        &format!("{text}\nredirection: required"),
        &[
            "workload.addresses: is missing; redirection: required needs the addresses to know which IP families to check",
        ],
    );
}

#[test]
fn all_errors_are_reported_together() {
    check(
        "
controllers: [nowhere, 'fd00::1:4700']
joinToken: a
joinTokenFile: b
workload: {namespace: Shop, name: 7, adresses: [x]}
listen: {admin: '0.0.0.0:4790', metrics: ['127.0.0.1:4740']}
workers: 0
drainTimeout: fast
colour: red
",
        &[
            "controllers[0]: \"nowhere\": must be host:port, with an IPv6 address in brackets",
            "controllers[1]: \"fd00::1:4700\": must be host:port, with an IPv6 address in brackets",
            "joinToken: cannot be combined with joinTokenFile; remove one of them",
            "workload.namespace: \"Shop\": must be 1 to 63 characters of a-z, 0-9 and -, and must not start or end with -",
            "workload.name: must be a string, not a number; put it in quotes",
            "workload.adresses: unknown field; valid fields are: namespace, name, serviceAccount, labels, addresses, locality, ports",
            "listen.admin: 0.0.0.0:4790: must be a loopback address",
            "listen.metrics: 127.0.0.1:4740 is already used by listen.outbound",
            "workers: 0: must be an integer from 1 to 64",
            "drainTimeout: \"fast\": expected a duration such as 250ms, 1.5s, 1m30s or 7d",
            "colour: unknown field; valid fields are: controllers, controllerResolvers, joinToken, joinTokenFile, joinJwtFile, serviceAccountTokenFile, rootsFile, dataDir, trustDomain, workload, workloads, listen, advertise, egress, virtualRanges, redirection, resolvers, dnsServer, http, tcp, clientAddress, workers, drainTimeout, drainDelay, log, logFormat, probes, agent, workloadApi, gateway",
        ],
    );
}

#[test]
fn cross_field_constraints_are_validated() {
    let text = "
workload:
  namespace: shop
  name: web-1
  addresses: []
  ports:
  - {name: a, port: 80, application: '127.0.0.1:4743', health: {http: {path: up}, tcp: {}}}
  - {name: a, port: 80}
  - {name: b}
listen: {mesh: ['127.0.0.1:4743']}
";
    check(
        text,
        &[
            "controllers: is missing; list the controllers, or provide a join token that contains them",
            "workload.addresses: must contain at least one address",
            "workload.ports[0].health.http: cannot be combined with tcp; remove one of them",
            "workload.ports[0].health.http.path: \"up\": must start with / and be plain ASCII",
            "workload.ports[2].port: is missing",
            "workload.ports: port 80 is listed twice",
            "workload.ports: name \"a\" is listed twice",
            "workload.ports: application 127.0.0.1:4743 is the proxy's own listen address",
        ],
    );
    let no_mesh = "
controllers: [c1:4700]
workload: {namespace: shop, name: web-1, addresses: [10.0.0.1], ports: [{port: 80}]}
listen: {mesh: []}
";
    check(
        no_mesh,
        &["listen.mesh: must not be empty when workload.ports is set"],
    );
}

#[test]
fn health_check_has_one_probe_and_is_validated() {
    let text = |health: &str| {
        format!(
            "controllers: [c1:4700]\nworkload: {{namespace: shop, name: web-1, addresses: [10.0.0.1], ports: [{{port: 80, health: {health}}}]}}"
        )
    };
    let path = "workload.ports[0].health";
    check(
        &text("{grpc: {service: 'a b', name: x}, exec: {command: [bin/up]}, tcp: {}}"),
        &[
            &format!("{path}.grpc: cannot be combined with exec and tcp; remove one of them"),
            &format!("{path}.grpc.service: \"a b\": must be plain ASCII of at most 256 bytes"),
            &format!("{path}.grpc.name: unknown field; valid fields are: service"),
            &format!(
                "{path}.exec.command: \"bin/up\": must be an absolute path, or a name to look up in PATH"
            ),
        ],
    );
    for (command, expected) in [
        ("{}", "must be a program followed by its arguments"),
        (
            "{command: []}",
            "must be a program followed by its arguments",
        ),
        (
            "{command: curl -f http://127.0.0.1/}",
            "\"curl -f http://127.0.0.1/\": must be a list with one entry per argument; the command is not run by a shell",
        ),
        ("{command: [echo, \"a\\0\"]}", "must not contain a NUL byte"),
    ] {
        let expected = format!("{path}.exec.command: {expected}");
        let health = format!("{{exec: {command}}}");
        let error = text(&health).parse::<Config>().unwrap_err().to_string();
        assert!(error.contains(&expected), "{command} gave {error}");
    }
    let config: Config = text("{grpc: {}}").parse().unwrap();
    let health = config.workload.ports[0].health.as_ref().unwrap();
    let service = String::new();
    assert_eq!(health.probe, super::HealthProbe::Grpc { service });
}

#[test]
fn only_a_grpc_agent_writes_certificate_files() {
    let text =
        |agent: &str| format!("controllers: [c1:4700]\ndataDir: /data\n{WORKLOAD}\nagent: {agent}");
    let grpc: Config = text("{kind: grpc}").parse().unwrap();
    assert_eq!(
        grpc.agent.files.unwrap().to_str(),
        Some("/data/certificates")
    );
    let envoy: Config = text("{}").parse().unwrap();
    assert_eq!(envoy.agent.abstract_socket(), None);
    assert_eq!(envoy.agent.socket.to_str(), Some("/data/agent.sock"));
    assert_eq!(envoy.agent.files, None);
    check(
        &text("{socket: '@name'}"),
        &["agent.socket: @name: an abstract socket is only valid with kind grpc; use a file path"],
    );
    check(
        &text("{kind: nginx, files: /f, sockets: /s, port: 4795}"),
        &[
            "agent.kind: \"nginx\": must be envoy or grpc",
            "agent.files: is only valid with kind grpc; Envoy gets its certificate from the socket (SDS)",
            "agent.port: is only valid with kind grpc; Envoy connects to the socket",
            "agent.sockets: unknown field; valid fields are: kind, socket, files, port",
        ],
    );
    let long = format!("/{}", "s".repeat(107));
    check(
        &text(&format!("{{socket: {long}}}")),
        &[&format!(
            "agent.socket: {long}: is 108 bytes long; the limit for a socket path is 107"
        )],
    );
}

#[test]
fn grpc_agent_gets_a_unique_abstract_socket() {
    let name = |directory: &str, workload: &str| -> String {
        let text = format!(
            "controllers: [c1:4700]\ndataDir: {directory}\nagent: {{kind: grpc}}\nworkload: {{namespace: shop, name: {workload}, addresses: [10.0.0.1]}}"
        );
        let config: Config = text.parse().unwrap();
        config.agent.abstract_socket().unwrap().to_owned()
    };
    insta::assert_snapshot!(name("/data", "web-1"));
    assert_ne!(name("/data", "web-1"), name("/other", "web-1"));
    let (long, other) = ("w".repeat(63), format!("{}v", "w".repeat(62)));
    assert_ne!(name("/data", &long), name("/data", &other));
    let text = |socket: &str| {
        format!(
            "controllers: [c1:4700]\ndataDir: /data\n{WORKLOAD}\nagent: {{kind: grpc, socket: '{socket}'}}"
        )
    };
    check(
        &text("/run/agent.sock"),
        &[
            "agent.socket: /run/agent.sock: kind grpc requires an abstract socket; use '@<name>', or omit the field",
        ],
    );
    check(
        &text("@run/agent"),
        &[
            "agent.socket: @run/agent: the name must consist of letters, digits, dots, dashes and underscores",
        ],
    );
}

#[test]
fn non_mapping_document_is_rejected() {
    check(
        "- a",
        &[
            ": must be a mapping, not a list",
            "workload: is missing",
            "controllers: is missing; list the controllers, or provide a join token that contains them",
        ]
        .map(|line| line.trim_start_matches(": ")),
    );
}

#[test]
fn duplicate_key_is_rejected() {
    let error = "workers: 1\nworkers: 2".parse::<Config>().unwrap_err();
    assert!(error.to_string().contains("duplicate"), "{error}");
}

#[test]
fn data_path_settings_are_parsed_and_validated() {
    let base = "controllers: [c1:4700]\nworkload: {namespace: shop, name: web}\n";
    let settings = "http: {maxHeaders: 200}\nclientAddress: {forwardedFor: off, preservePorts: [3306], proxyProtocolPorts: 25}";
    let config: Config = format!("{base}{settings}").parse().unwrap();
    assert_eq!(config.http.max_headers, 200);
    let expected = ClientAddress {
        forwarded_for: ForwardedFor::Off,
        preserve_ports: [3306].into(),
        proxy_protocol_ports: [25].into(),
    };
    assert_eq!(config.client_address, expected);
    let printed: Config = config.to_yaml().parse().unwrap();
    assert_eq!(printed.client_address, expected);
    check(
        &format!(
            "{base}http: {{maxHeaderBytes: 1}}\nclientAddress: {{forwardedFor: set, preservePorts: [0]}}"
        ),
        &[
            "http.maxHeaderBytes: 1: must be an integer from 8192 to 4194304",
            "clientAddress.preservePorts[0]: \"0\": must be a port from 1 to 65535",
            "clientAddress.forwardedFor: \"set\": must be add, append or off",
        ],
    );
}

#[test]
fn errors_never_quote_an_inline_join_token() {
    for text in [
        "joinToken: SECRET\n  workers: 1",
        "joinToken: SECRET\njoinToken: SECRET",
        "joinToken: 'SECRET",
        "joinToken: [SECRET]",
        "joinToken: !SECRET",
        "{joinToken:SECRET}",
        "joinToken SECRET",
    ] {
        let error = text.parse::<Config>().unwrap_err().to_string();
        assert!(!error.contains("SECRET"), "{error}");
    }
}

#[test]
fn each_workload_needs_its_own_workload_api_socket() {
    let parse = |text: &str| format!("controllers: c1:4700\n{text}").parse::<ProxyConfig>();
    let check = |text: &str, expected: &str| {
        let error = parse(text).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    };
    check(
        &format!("{WORKLOAD}\nworkloadApi: {{socket: 'unix:///a'}}"),
        "without `unix://`",
    );
    let two = |socket: &str| {
        format!(
            "workloads:
- {{namespace: shop, name: a, users: 1000, workloadApi: {{socket: /a}}}}
- {{namespace: shop, name: b, users: 1001, workloadApi: {{socket: {socket}}}}}"
        )
    };
    check(&two("/a"), "the same workloadApi.socket");
    check(
        &format!("{}\nworkloadApi: {{socket: /c}}", two("/b")),
        "must be set per workload",
    );
    let config = parse(&two("/b")).unwrap();
    let users = &config.workloads()[1].workload_api.as_ref().unwrap().users;
    assert!(users.contains(1001) && !users.contains(1000));
    let printed: ProxyConfig = config.to_yaml().parse().unwrap();
    assert_eq!(
        printed.workloads()[1].workload_api,
        config.workloads()[1].workload_api
    );
}
