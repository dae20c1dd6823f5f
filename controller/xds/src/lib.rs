//! The xDS server: delta ADS for native proxies, and all other protocol variants.
//!
//! `translate` turns the mesh into resources, and `cache` shares them. `session` is one stream's
//! state, `server` its IO, and `clients` the registry of all streams. `interest` finds those that a
//! change affects. `loads` and `traffic` receive reports.

mod cache;
mod invalidation;
mod hashes;
mod names;
mod name_table;
mod dependencies;
mod wildcard;
mod interest;
mod clients;
mod scope;
mod server;
mod session;
mod translate;

mod loads;
mod lookup;
mod gateway_keys;
mod key_refresh;
mod shares;
mod traffic;

pub use clients::ConvergedStreams;
pub use gateway_keys::GatewayKeyService;
pub use invalidation::{Invalidation, InvalidationKey, invalidate};
pub use key_refresh::KeyRefreshService;
pub use loads::LoadReportService;
pub use lookup::{client_location, located_endpoints, native_resource};
pub use server::{DiscoveryService, NodeFilter, ReportServer, ResourceHashes, XdsServer};
pub use shares::ShareService;
pub use traffic::TrafficReportService;
pub use translate::finalization::backend_tls::backend_tls_changes;
pub use translate::finalization::fallback::fallback_changes;
pub use translate::finalization::retries::retry_changes;
pub use translate::finalization::{balancer_changes, locality_changes};
pub use translate::native::{DEFAULT_TTL_SECONDS, egress_policy};
pub use translate::protection;
pub use translate::{CONNECT_TIMEOUT, gateway_identity, mtls_at, retain_eligible, revoked_peers};
pub use translate::{LOGIN_CHANGE, LOGIN_HEADERS, is_login, login_changes, rejects_logins};
pub use translate::{
    allow_policies, gateway_replicas, identity, ranked_matches, rule_number, served_gateway,
};
pub use translate::{configured_mtls, default_algorithm};
