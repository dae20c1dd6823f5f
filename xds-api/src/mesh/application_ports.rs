//! Mesh TLS on the application's own ports, where NetworkPolicies and firewalls expect the traffic.

use std::time::Duration;

/// The pod annotation with the ports on which the pod's proxy can accept mesh TLS, as a
/// [`PortSet`](super::port_set::PortSet). Gateways lack it.
pub const REDIRECTED_PORTS_ANNOTATION: &str = "maille.dev/redirected-ports";
/// The longest such list that the mesh stores. A workload with a longer one uses the mesh port.
pub const MAX_REDIRECTED_PORTS_LEN: usize = 1_024;
/// How long a pooled connection to an application's port takes new requests. Most firewalls check
/// only new connections, so a changed rule takes this long to apply.
pub const MAX_CONNECTION_AGE: Duration = Duration::from_secs(60);
