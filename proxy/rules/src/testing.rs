//! Builders of xDS resources, for tests.

mod messages;
mod gateway_messages;

pub use gateway_messages::*;
pub use messages::*;

pub const TRUST_DOMAIN: &str = "mesh.test";

/// Returns `spiffe://mesh.test/ns/<namespace>/sa/<account>`.
pub fn spiffe(namespace: &str, account: &str) -> String {
    format!("spiffe://{TRUST_DOMAIN}/ns/{namespace}/sa/{account}")
}
