//! Fixtures for the peered mesh `east`.

use crate::Command;
use crate::peering::UpdateLink;
use crate::testing::TestLog;
use serde_json::json;
use xds_api::maille::v1::{ExportedEndpoint, ExportedPort, ExportedService};

/// Returns the Peering `east`, with further fields of its spec.
pub fn peering(mut spec: serde_json::Value) -> String {
    static ROOTS: std::sync::LazyLock<String> = std::sync::LazyLock::new(root);
    let defaults = json!({"trustDomain": "east", "roots": *ROOTS, "controllers": ["east:4700"]});
    for (field, value) in defaults.as_object().unwrap() {
        spec.as_object_mut()
            .unwrap()
            .entry(field)
            .or_insert(value.clone());
    }
    let metadata = json!({"name": "east"});
    json!({"apiVersion": "maille.dev/v1alpha1", "kind": "Peering", "metadata": metadata, "spec": spec})
        .to_string()
}

/// Returns a new root certificate in PEM.
pub fn root() -> String {
    let mut params = rcgen::CertificateParams::default();
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let certificate =
        params.self_signed(&rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).unwrap());
    xds_api::runtime::pem::certificate(certificate.unwrap().der())
}

pub fn export(namespace: &str, name: &str) -> String {
    format!(
        "apiVersion: multicluster.x-k8s.io/v1alpha1\nkind: ServiceExport\nmetadata: {{name: {name}, namespace: {namespace}}}\n"
    )
}

/// Returns the other mesh's export of one port, with one endpoint.
pub fn remote(namespace: &str, name: &str, port: u32) -> ExportedService {
    let endpoint = ExportedEndpoint {
        workload: format!("{name}-1"),
        address: "10.0.0.7".to_owned(),
        target_port: 8080,
        mesh_port: 4743,
        identity: format!("spiffe://east/ns/{namespace}/sa/{name}"),
        locality: "us/a".to_owned(),
        is_healthy: true,
    };
    ExportedService {
        namespace: namespace.to_owned(),
        name: name.to_owned(),
        ports: vec![ExportedPort {
            name: String::new(),
            port,
            app_protocol: "http".to_owned(),
            endpoints: vec![endpoint],
        }],
        ..ExportedService::default()
    }
}

/// Runs an update for the current version of the Peering `east`.
pub fn update_link(log: &mut TestLog, update: UpdateLink) {
    let peered = log.state.mesh().peered_mesh("east");
    log.run(Command::UpdateLink(UpdateLink {
        peering: "east".to_owned(),
        expected: peered.map_or(0, |it| it.changed_at),
        ..update
    }));
}

pub fn peered_log() -> TestLog {
    let mut log = TestLog::new();
    log.put(&peering(json!({}))).into_result().unwrap();
    log
}
