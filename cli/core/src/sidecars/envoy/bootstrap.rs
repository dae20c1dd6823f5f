//! Builds Envoy's bootstrap config, which gets all resources through the agent's socket. No IO.

use serde_json::{Value, json};
use xds_api::envoy_admin::AdminAddresses;

use crate::sidecars::agent::settings::AgentSettings;

/// The agent's cluster name. It is also the `:authority` of xDS calls, so it must be a hostname.
const AGENT_CLUSTER: &str = "agent";
/// Base and maximum stream backoff. Envoy's default grows to 30 s, too long if the agent is just
/// late.
const RETRY_BACKOFF: (&str, &str) = ("0.1s", "1s");
/// No timeout. By default, Envoy would report ready after 15 s, even without a listener.
const INITIAL_FETCH_TIMEOUT: &str = "0s";
/// Regexes match the identities denied on an opaque port. Envoy's default program size limit of 100
/// is too small for a long name.
const MAX_RE2_PROGRAM_SIZE: u32 = 512;

/// Returns the config that `envoy --config-path` reads.
pub fn bootstrap(settings: &AgentSettings, service_account: &str, admin_port: u16) -> Value {
    let ads_source = json!({"ads": {}, "resource_api_version": "V3", "initial_fetch_timeout": INITIAL_FETCH_TIMEOUT});
    let addresses = AdminAddresses {
        agent_socket: &settings.agent.socket,
        agent_admin: settings.listen.admin,
        port: admin_port,
        is_pod: false,
    };
    json!({
        "node": node(settings, service_account),
        "dynamic_resources": {
            "ads_config": {
                "api_type": "DELTA_GRPC",
                "transport_api_version": "V3",
                "set_node_on_first_message_only": true,
                "grpc_services": [agent_service()],
            },
            "lds_config": ads_source,
            "cds_config": ads_source,
        },
        "cluster_manager": {
            "load_stats_config": {
                "api_type": "GRPC",
                "transport_api_version": "V3",
                "grpc_services": [agent_service()],
            },
        },
        "static_resources": addresses.static_resources(&agent_cluster(settings)),
        "layered_runtime": {"layers": [{
            "name": "maille",
            "static_layer": {"re2.max_program_size.error_level": MAX_RE2_PROGRAM_SIZE},
        }]},
        "admin": addresses.admin(),
    })
}

/// Builds the node, with metadata that selects the Envoy dialect.
fn node(settings: &AgentSettings, service_account: &str) -> Value {
    let mut node = settings.node(service_account);
    node["metadata"] = json!({"maille": "envoy"});
    node
}

fn agent_service() -> Value {
    let (base, max) = RETRY_BACKOFF;
    json!({
        "envoy_grpc": {
            "cluster_name": AGENT_CLUSTER,
            "retry_policy": {
                "retry_back_off": {"base_interval": base, "max_interval": max},
            },
        },
    })
}

fn agent_cluster(settings: &AgentSettings) -> Value {
    const OPTIONS: &str = "envoy.extensions.upstreams.http.v3.HttpProtocolOptions";
    let address = json!({"pipe": {"path": settings.agent.socket}});
    json!({
        "name": AGENT_CLUSTER,
        "type": "STATIC",
        "connect_timeout": "1s",
        "typed_extension_protocol_options": {
            OPTIONS: {
                "@type": format!("type.googleapis.com/{OPTIONS}"),
                "explicit_http_config": {"http2_protocol_options": {}},
            },
        },
        "load_assignment": {
            "cluster_name": AGENT_CLUSTER,
            "endpoints": [{"lb_endpoints": [{"endpoint": {"address": address}}]}],
        },
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sidecars::agent::settings::tests::settings;

    #[test]
    fn bootstrap_points_all_xds_at_the_agent() {
        insta::assert_json_snapshot!(bootstrap(&settings(), "web", 4792));
    }

    #[test]
    fn empty_locality_is_omitted() {
        let mut settings = settings();
        settings.workload.locality.clear();
        assert_eq!(node(&settings, "web").get("locality"), None);
        settings.workload.locality = "eu".into();
        let expected = json!({"region": "eu", "zone": ""});
        assert_eq!(node(&settings, "web")["locality"], expected);
    }
}
