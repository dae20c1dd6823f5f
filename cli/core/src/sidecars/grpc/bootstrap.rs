//! Builds the xDS bootstrap of a proxyless gRPC app, which gets its config through the agent's
//! socket or port, and its certificate from the agent's files. No IO.

use std::path::Path;

use serde_json::{Value, json};

use crate::sidecars::agent::settings::AgentSettings;

/// The certificate provider name by which the control plane refers to the agent's files.
const CERT_PROVIDER: &str = "maille";
/// How often the app checks the files for changes. A leaf is renewed hours before it expires.
const REFRESH_INTERVAL: &str = "10s";

/// Returns the content of the `GRPC_XDS_BOOTSTRAP` file. `files` has the certificate, key and
/// roots.
pub fn bootstrap(settings: &AgentSettings, files: &Path, service_account: &str) -> Value {
    let workload = &settings.workload;
    let agent = &settings.agent;
    let server = match (agent.port, agent.abstract_socket()) {
        (Some(port), _) => format!("127.0.0.1:{port}"),
        (None, Some(name)) => format!("unix-abstract:{name}"),
        (None, None) => format!("unix:{}", agent.socket.display()),
    };
    let mut node = settings.node(service_account);
    // grpc-js rejects a node without this field.
    if workload.locality.is_empty() {
        node["locality"] = json!({});
    }
    json!({
        "xds_servers": [{
            "server_uri": server,
            "channel_creds": [{"type": "insecure"}],
            "server_features": ["xds_v3"],
        }],
        "node": node,
        "certificate_providers": {
            CERT_PROVIDER: {
                "plugin_name": "file_watcher",
                "config": {
                    "certificate_file": files.join("certificate.pem"),
                    "private_key_file": files.join("key.pem"),
                    "ca_certificate_file": files.join("roots.pem"),
                    "refresh_interval": REFRESH_INTERVAL,
                },
            },
        },
        "server_listener_resource_name_template":
            format!("serve/{}/{}/%s", workload.namespace, workload.name),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sidecars::agent::settings::tests::for_grpc;

    #[test]
    fn bootstrap_points_xds_and_certificates_at_the_agent() {
        let files = Path::new("/data/files");
        insta::assert_json_snapshot!(bootstrap(&for_grpc(), files, "web"));
    }

    #[test]
    fn node_has_an_empty_locality_if_the_workload_has_none() {
        let mut settings = for_grpc();
        settings.workload.locality.clear();
        let bootstrap = bootstrap(&settings, Path::new("/data/files"), "web");
        assert_eq!(bootstrap["node"]["locality"], json!({}));
    }

    #[test]
    fn agent_port_takes_precedence_over_its_socket() {
        let mut settings = for_grpc();
        settings.agent.port = Some(4795);
        let bootstrap = bootstrap(&settings, Path::new("/data/files"), "web");
        let server = &bootstrap["xds_servers"][0]["server_uri"];
        assert_eq!(server, "127.0.0.1:4795");
    }
}
