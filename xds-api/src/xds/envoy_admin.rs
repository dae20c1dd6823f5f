//! Envoy's admin interface, in the bootstrap of a pod and of a host.
//!
//! The interface has no authentication, and can stop Envoy. It therefore listens on a Unix socket
//! that only Envoy's user can open. A static listener on loopback forwards the harmless pages.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

/// The page with Envoy's configuration. The agent serves it, to withhold header values.
pub const CONFIG_DUMP: &str = "/config_dump";

/// The pages that neither show secrets nor affect traffic. Envoy checks their methods.
const PUBLIC_PAGES: [&str; 9] = [
    "/certs",
    "/clusters",
    "/listeners",
    "/memory",
    "/ready",
    "/runtime",
    "/server_info",
    "/stats",
    "/stats/prometheus",
];
/// The page that sets the log levels. At `debug`, the log has the headers of requests.
const LOGGING: &str = "/logging";
const SOCKET_CLUSTER: &str = "admin-socket";
const AGENT_CLUSTER: &str = "agent-admin";
/// Groups the listener's statistics with those of the interface, apart from the traffic's.
const STAT_PREFIX: &str = "admin.loopback";
const OWNER_ONLY: u32 = 0o600;

/// Returns the path of Envoy's admin socket, which is beside the agent's socket.
pub fn socket_path(agent_socket: &Path) -> PathBuf {
    let mut path = agent_socket.as_os_str().to_owned();
    path.push(".admin");
    path.into()
}

/// The addresses of an Envoy's admin interface and of its agent.
#[derive(Debug, Clone, Copy)]
pub struct AdminAddresses<'a> {
    /// The socket on which the agent serves xDS.
    pub agent_socket: &'a Path,
    /// The agent's admin port.
    pub agent_admin: SocketAddr,
    /// The loopback port for the harmless pages.
    pub port: u16,
    /// Whether that port sets the log levels too. A pod has no other users, and no shell from which
    /// to reach the socket.
    pub is_pod: bool,
}

impl AdminAddresses<'_> {
    /// Returns the bootstrap's `admin` section.
    pub fn admin(&self) -> Value {
        json!({"address": {"pipe": {"path": self.socket(), "mode": OWNER_ONLY}}})
    }

    /// Returns the bootstrap's `static_resources` section, with the cluster that serves xDS.
    pub fn static_resources(&self, xds_cluster: &Value) -> Value {
        let socket = cluster(SOCKET_CLUSTER, &json!({"pipe": {"path": self.socket()}}));
        let agent = cluster(AGENT_CLUSTER, &tcp_address(self.agent_admin));
        json!({"clusters": [xds_cluster, socket, agent], "listeners": [self.listener()]})
    }

    fn socket(&self) -> String {
        socket_path(self.agent_socket).display().to_string()
    }

    fn listener(&self) -> Value {
        const MANAGER: &str = "network.http_connection_manager.v3.HttpConnectionManager";
        let typed = |name: &str| format!("type.googleapis.com/envoy.extensions.filters.{name}");
        let host = json!({"name": "admin", "domains": ["*"], "routes": self.routes()});
        let router = json!({"@type": typed("http.router.v3.Router")});
        let manager = json!({
            "@type": typed(MANAGER),
            "stat_prefix": STAT_PREFIX,
            "route_config": {"virtual_hosts": [host]},
            "http_filters": [{"name": "router", "typed_config": router}],
        });
        json!({
            "name": "admin",
            "stat_prefix": STAT_PREFIX,
            "address": tcp_address((Ipv4Addr::LOCALHOST, self.port).into()),
            // Otherwise a second Envoy could share the port, without an error.
            "enable_reuse_port": false,
            "filter_chains": [{"filters": [{"name": "http", "typed_config": manager}]}],
        })
    }

    fn routes(&self) -> Vec<Value> {
        let forward =
            |path, cluster| json!({"match": {"path": path}, "route": {"cluster": cluster}});
        let mut pages = Vec::from(PUBLIC_PAGES);
        if self.is_pod {
            pages.push(LOGGING);
        }
        let mut routes = Vec::from_iter(pages.iter().map(|path| forward(*path, SOCKET_CLUSTER)));
        routes.push(forward(CONFIG_DUMP, AGENT_CLUSTER));
        let text = format!(
            "this port serves only {} and {CONFIG_DUMP}; for other pages, use the socket {}\n",
            pages.join(", "),
            self.socket()
        );
        let response = json!({"status": 403, "body": {"inline_string": text}});
        routes.push(json!({"match": {"prefix": "/"}, "direct_response": response}));
        routes
    }
}

fn cluster(name: &str, address: &Value) -> Value {
    let endpoints = json!([{"lb_endpoints": [{"endpoint": {"address": address}}]}]);
    json!({
        "name": name,
        "connect_timeout": "1s",
        "load_assignment": {"cluster_name": name, "endpoints": endpoints},
    })
}

fn tcp_address(address: SocketAddr) -> Value {
    json!({"socket_address": {"address": address.ip(), "port_value": address.port()}})
}
