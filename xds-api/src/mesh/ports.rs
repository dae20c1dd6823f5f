//! The default ports of controllers and proxies.

/// The controller's port for xDS, identity and registration.
pub const CONTROLLER_XDS: u16 = 4700;
/// The port for Raft traffic between controllers.
pub const CONTROLLER_PEERS: u16 = 4701;
/// The port of the admin API.
pub const CONTROLLER_ADMIN: u16 = 4702;
/// The controller's port for health and metrics.
pub const CONTROLLER_HEALTH: u16 = 4704;
/// The controller's port for the SPIFFE bundle endpoint.
pub const CONTROLLER_BUNDLE: u16 = 4705;
/// The port of the admission webhook.
pub const WEBHOOK: u16 = 8443;

/// The proxy's port for outbound connections, redirected or explicit.
pub const OUTBOUND: u16 = 4740;
/// The proxy's port for mesh TLS from other proxies, and for redirected inbound connections.
pub const MESH: u16 = 4743;
/// The proxy's DNS port.
pub const DNS: u16 = 4753;
/// The proxy's admin port, on loopback only.
pub const PROXY_ADMIN: u16 = 4790;
/// The proxy's port for readiness and metrics, on all addresses.
pub const PROXY_METRICS: u16 = 4791;
/// The admin port of an injected Envoy.
pub const ENVOY_ADMIN: u16 = 4792;
