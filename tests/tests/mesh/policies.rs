//! Policies in the situations that their authors meet: real token shapes, key changes, open
//! streams, and connections that are older than the policy.

mod arrival;
mod canary;
mod claims;
mod connection_auth;
mod detachment;
mod envoy_parity;
mod handover;
mod keys;
mod lifecycle;
mod mesh_wide;
mod optional_tokens;
mod restarts;
mod selectors;
pub(crate) mod streams;

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::ensure;
use maille_tests::mesh::{object, request_with_token};
use maille_tests::{client, wait};
use serde_json::{Value, json};

const TIMEOUT: Duration = Duration::from_secs(30);

/// Builds the policy `web`, which targets the Service `web`.
fn web_policy(kind: &str, spec: &Value) -> String {
    let mut spec = spec.clone();
    spec["targetRef"] = json!({"kind": "Service", "name": "web"});
    object(kind, "web", &spec)
}

async fn check(listen: SocketAddr, [line, token]: [&str; 2], status: u16) -> anyhow::Result<()> {
    let response = client::send(listen, request_with_token(line, token)?).await?;
    ensure!(
        response.status == status,
        "`{line}`: expected {status}, got {response:?}"
    );
    Ok(())
}

async fn await_status(listen: SocketAddr, request: [&str; 2], status: u16) -> anyhow::Result<()> {
    let check = async || check(listen, request, status).await;
    wait::until("the policy is in effect", TIMEOUT, check).await
}
