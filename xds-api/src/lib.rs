//! The protocols and types shared by Maille's control plane and data plane.
//!
//! The xDS client and server are pure state machines; the controller and the proxy add TLS and I/O.
//! Only `runtime` and `text` perform I/O here. A module uses only those listed above it.
//! The folders `util`, `mesh` and `xds` are private, and the crate root exports their modules.

mod codec;
pub mod generated;
mod util;

mod mesh;
mod xds;

pub mod testing;

pub use generated::{envoy, google, maille, opentelemetry};
pub use mesh::{application_ports, auth, enrolment, htpasswd, match_scope, network_policy};
pub use mesh::{
    expired_renewal, gateway, issuance, join_token, jwt, load_metrics, otlp, peering, ports,
    rate_limit, spiffe, traffic,
};
pub use mesh::{other_meshes, port_set, snapshot_file};
pub use util::{allow_list, hooks, quantity, retry_after, text};
pub use util::{backoff, duration, histogram, log_filter, pod_templates, re2, runtime, yaml};
pub use xds::{
    delta, envoy_admin, mesh_version, node, redirection, resource, server, services, sotw,
    type_url, workload_digest,
};
