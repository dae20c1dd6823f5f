//! Tests of the inbound port protocol, as declared by the workload or by its services.

use xds_api::maille::v1::{Inbound, Protocol};

use super::*;
use controller_model::testing::observe::k8s_service;
use controller_model::{EnvoyListeners, InstancePort, MeshMode};

/// Returns a mesh with pods `native` and `envoy`, which declare no protocol, and one service for
/// each of `declared`. An empty string declares none.
fn pods_behind(declared: &[&str]) -> TestLog {
    let services = declared.iter().zip(1..).map(|(protocol, number)| {
        let name = format!("web-{number}");
        let mut service = k8s_service(&name, &format!("10.96.0.{number}"), source(&name, 1));
        if !protocol.is_empty() {
            let port = format!(r#""targetPort":8080,"appProtocol":"{protocol}""#);
            service.json = service.json.replace(r#""targetPort":8080"#, &port);
        }
        service
    });
    let port = InstancePort {
        port: 8080,
        ..InstancePort::default()
    };
    let envoy = Instance {
        mesh: MeshMode::Envoy as i32,
        envoy: Some(Box::new(EnvoyListeners {
            mesh: vec!["0.0.0.0:4743".to_owned()],
            outbound: vec!["127.0.0.1:4740".to_owned()],
        })),
        ports: vec![port],
        ..pod("envoy", source("p2", 1))
    };
    let mut log = TestLog::new();
    let observation = Observe {
        term: 1,
        namespaces: vec!["shop".to_owned()],
        objects: services.collect(),
        pods: vec![pod("native", source("p1", 1)), envoy],
        ..Observe::default()
    };
    assert_eq!(log.run(Command::Observe(observation)).skipped, 0);
    log
}

fn listener(dialect: Dialect, log: &TestLog, workload: &str) -> Listener {
    let name = format!("in/shop/{workload}").into();
    let found = translate(dialect, log.state.mesh(), TypeUrl::Listener, &name, None);
    Listener::decode(found.unwrap().resource.body().clone()).unwrap()
}

/// Returns the inbound ports that a native sidecar receives.
fn ports(log: &TestLog, workload: &str) -> Vec<(u32, Protocol)> {
    let metadata = listener(Dialect::Native, log, workload).metadata.unwrap();
    let inbound = metadata.typed_filter_metadata["maille.v1"].value.clone();
    let ports = Inbound::decode(inbound).unwrap().ports;
    ports
        .iter()
        .map(|port| (port.port, port.protocol()))
        .collect()
}

/// Returns the names of an Envoy's mesh filter chains, without the `mesh` prefix.
fn mesh_chains(log: &TestLog, workload: &str) -> Vec<String> {
    let chains = listener(Dialect::Envoy, log, workload).filter_chains;
    let names = chains.iter().map(|chain| chain.name.as_str());
    let protocols = names.filter_map(|name| name.strip_prefix("mesh "));
    protocols.map(str::to_owned).collect()
}

#[test]
fn port_declared_http_by_services_accepts_only_http() {
    let check = |declared: &[&str], only_http: bool| {
        let log = pods_behind(declared);
        let expected_port = only_http.then_some((8080, Protocol::Http));
        assert_eq!(
            ports(&log, "native"),
            Vec::from_iter(expected_port),
            "{declared:?}"
        );
        let expected = if only_http {
            vec!["http 8080"]
        } else {
            vec!["http 8080", "tcp 8080"]
        };
        assert_eq!(mesh_chains(&log, "envoy"), expected, "{declared:?}");
    };
    for http in [
        "http",
        "http2",
        "grpc",
        "kubernetes.io/h2c",
        "kubernetes.io/ws",
    ] {
        check(&[http], true);
    }
    check(&["http", "grpc"], true);
    // A service that declares nothing does not conflict with HTTP.
    check(&["", "http"], true);
    for declared in [&["http", "tcp"][..], &["https", "grpc"], &[""]] {
        check(declared, false);
    }
    let opaque = pods_behind(&["tcp"]);
    assert_eq!(ports(&opaque, "native"), [(8080, Protocol::Tcp)]);
    assert_eq!(mesh_chains(&opaque, "envoy"), ["http 8080", "tcp 8080"]);
}

#[test]
fn envoy_http_port_also_accepts_the_opaque_alpn() {
    let chains = listener(Dialect::Envoy, &pods_behind(&["http"]), "envoy").filter_chains;
    let condition = chains[0].filter_chain_match.clone().unwrap();
    let protocols = ["h2", "http/1.1", "maille-tcp"];
    assert_eq!(condition.application_protocols, protocols);
}

#[test]
fn workload_protocol_overrides_service_protocol() {
    let service = "apiVersion: v1\nkind: Service\nmetadata: {name: db, namespace: shop}\nspec: {selector: {app: db}, ports: [{port: 80, appProtocol: http}]}\n";
    let check = |declaration: &str, expected: Protocol| {
        let workload = format!(
            "apiVersion: maille.dev/v1alpha1\nkind: Workload\nmetadata: {{name: db, namespace: shop, labels: {{app: db}}}}\nspec: {{ports: [{{port: 80{declaration}}}]}}\n"
        );
        let mut log = TestLog::new();
        log.put(&format!("{service}---\n{workload}"))
            .into_result()
            .unwrap();
        assert_eq!(ports(&log, "db"), [(80, expected)], "{declaration}");
    };
    check(", appProtocol: grpc", Protocol::Grpc);
    check(", appProtocol: tcp", Protocol::Tcp);
    check("", Protocol::Http);
}
