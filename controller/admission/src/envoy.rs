//! Envoy as the sidecar: a second container next to `maille-proxy agent`, which holds the
//! certificate and the connection to the controllers.

use std::net::Ipv4Addr;
use std::path::Path;

use serde_json::{Map, Value, json};

use super::annotations::{DATA_VOLUME, ENVOY_CONTAINER, METRICS_PORT};
use super::containers::{self, container};
use super::probes::ProxiedProbe;
use super::proxy_config::DATA_PATH;
use super::settings::SidecarSettings;
use xds_api::envoy_admin::AdminAddresses;
use xds_api::ports;

/// The loopback port for the harmless pages of Envoy's admin interface.
pub(super) const ADMIN_PORT: u16 = ports::ENVOY_ADMIN;
/// The agent's cluster name, and the authority of RPCs to it.
const AGENT_CLUSTER: &str = "agent";
/// How long connections outlive a revocation. Envoy's default of ten minutes is too long.
const DRAIN_SECONDS: &str = "10";
/// The flush interval of the access log. Envoy's default of ten seconds is too slow for tailing.
const FLUSH_MILLISECONDS: &str = "1000";
/// No timeout. With the default of 15 s, Envoy would report ready without a listener.
const INITIAL_FETCH_TIMEOUT: &str = "0s";
/// Long enough never to restart an Envoy that waits for a controller, which would add the kubelet's
/// backoff.
const STARTUP_TIMEOUT_SECONDS: u32 = 86_400;
/// Envoy's default limit is too small for the regex that denies a long identity.
const MAX_REGEX_PROGRAM_SIZE: u32 = 512;

/// Returns the path of the Unix socket that both containers share.
fn socket_path() -> String {
    format!("{DATA_PATH}/agent.sock")
}

/// Returns the `agent` section of the proxy's configuration.
pub(super) fn agent_config() -> Value {
    json!({"kind": "envoy", "socket": socket_path()})
}

/// Returns the probe for Envoy having its listeners. The agent relays it, as the kubelet cannot
/// reach the admin port.
pub(super) fn readiness_probe() -> ProxiedProbe {
    let handler = json!({"port": ADMIN_PORT, "path": "/ready", "host": "127.0.0.1"});
    ProxiedProbe::new(ENVOY_CONTAINER, "startup", "http", handler)
}

/// Returns the Envoy container. The entrypoint of `image` must accept Envoy's arguments.
pub(super) fn envoy_container(settings: &SidecarSettings, image: &str, account: &str) -> Value {
    let security = containers::restricted_context(settings);
    let mut container: Map<String, Value> = container(ENVOY_CONTAINER, image, settings, security);
    let mut set = |name: &str, value: Value| container.insert(name.to_owned(), value);
    let workers = settings.proxy.get("workers");
    let workers = workers.map_or("1".to_owned(), Value::to_string);
    let arguments = [
        "--config-yaml",
        &bootstrap(account).to_string(),
        "--drain-time-s",
        DRAIN_SECONDS,
        "--concurrency",
        &workers,
        "--file-flush-interval-msec",
        FLUSH_MILLISECONDS,
        "--disable-hot-restart",
    ];
    set("args", json!(arguments));
    set("env", containers::environment());
    let path = format!("/probe/{ENVOY_CONTAINER}/startup");
    let handler = json!({"httpGet": {"path": path, "port": METRICS_PORT}, "periodSeconds": 1, "failureThreshold": STARTUP_TIMEOUT_SECONDS});
    set("startupProbe", handler);
    let mounts =
        json!([{"name": DATA_VOLUME, "mountPath": DATA_PATH}, containers::mask_api_token()]);
    set("volumeMounts", mounts);
    set("restartPolicy", json!("Always"));
    Value::Object(container)
}

/// Returns the bootstrap, which fetches all config through the agent's socket. Its only dollar
/// signs are for the pod's name, which Kubernetes substitutes.
fn bootstrap(account: &str) -> Value {
    const OPTIONS: &str = "envoy.extensions.upstreams.http.v3.HttpProtocolOptions";
    let ads_source = json!({"ads": {}, "resource_api_version": "V3", "initial_fetch_timeout": INITIAL_FETCH_TIMEOUT});
    let back_off = json!({"base_interval": "0.1s", "max_interval": "1s"});
    let service = json!({"envoy_grpc": {"cluster_name": AGENT_CLUSTER, "retry_policy": {"retry_back_off": back_off}}});
    let address = json!({"pipe": {"path": socket_path()}});
    let cluster = json!({
        "name": AGENT_CLUSTER,
        "type": "STATIC",
        "connect_timeout": "1s",
        "typed_extension_protocol_options": {OPTIONS: {
            "@type": format!("type.googleapis.com/{OPTIONS}"),
            "explicit_http_config": {"http2_protocol_options": {}},
        }},
        "load_assignment": {
            "cluster_name": AGENT_CLUSTER,
            "endpoints": [{"lb_endpoints": [{"endpoint": {"address": address}}]}],
        },
    });
    let agent_socket = socket_path();
    let addresses = AdminAddresses {
        agent_socket: Path::new(&agent_socket),
        agent_admin: (Ipv4Addr::LOCALHOST, ports::PROXY_ADMIN).into(),
        port: ADMIN_PORT,
        is_pod: true,
    };
    json!({
        "node": {"id": "$(POD_NAMESPACE)/$(POD_NAME)", "cluster": account, "metadata": {"maille": "envoy"}},
        "dynamic_resources": {
            "ads_config": {
                "api_type": "DELTA_GRPC",
                "transport_api_version": "V3",
                "set_node_on_first_message_only": true,
                "grpc_services": [service],
            },
            "lds_config": ads_source,
            "cds_config": ads_source,
        },
        "cluster_manager": {"load_stats_config": {
            "api_type": "GRPC",
            "transport_api_version": "V3",
            "grpc_services": [service],
        }},
        "static_resources": addresses.static_resources(&cluster),
        "layered_runtime": {"layers": [{
            "name": "maille",
            "static_layer": {"re2.max_program_size.error_level": MAX_REGEX_PROGRAM_SIZE},
        }]},
        "admin": addresses.admin(),
    })
}
