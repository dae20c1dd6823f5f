//! Finds the service account for an xDS node, which must match the node's certificate.

use std::time::Duration;

use cli_core::failure::{Exit, Failure, Outcome};
use cli_core::sidecars::agent::settings::AgentSettings;
use cli_core::util::http_client::exchange;
use http::{Method, StatusCode};
use serde::Deserialize;
use xds_api::join_token::JoinToken;

/// The interval for polling an agent that has no certificate yet.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The relevant part of the agent's `/status`.
#[derive(Deserialize)]
struct AgentStatus {
    identity: Option<String>,
}

/// Returns the service account that the user `specified`, else the one of the running agent, else
/// the one of the join token.
///
/// # Errors
/// None of them is available.
pub(crate) async fn resolve(settings: &AgentSettings, specified: Option<&str>) -> Outcome<String> {
    if let Some(account) = specified {
        return Ok(account.to_owned());
    }
    if let Some(account) = query_agent(settings).await {
        return Ok(account);
    }
    let token = settings.join_token_file.as_ref();
    let file = token.map(|path| xds_api::text::read(path));
    let text = file.as_ref().and_then(|file| file.as_ref().ok());
    let token = text.and_then(|text| text.trim().parse::<JoinToken>().ok());
    let account = token.and_then(|token| parse_account(&token.spiffe_id));
    account.ok_or_else(|| {
        let message = format!(
            "cannot determine the service account: no agent responds at {}, and no join token file is usable",
            settings.listen.admin
        );
        let failure =
            Failure::new(Exit::NotFound, message).hint("pass --service-account, or start the agent");
        match file {
            Some(Err(error)) => failure.caused_by(error),
            _ => failure,
        }
    })
}

/// Waits until the agent has a certificate, and returns its service account.
pub(crate) async fn wait_for_certificate(settings: &AgentSettings) -> String {
    loop {
        if let Some(account) = query_agent(settings).await {
            return account;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn query_agent(settings: &AgentSettings) -> Option<String> {
    let address = settings.listen.admin.to_string();
    let (status, text) = exchange(&address, Method::GET, "/status", String::new())
        .await
        .ok()?;
    if status != StatusCode::OK {
        return None;
    }
    let status: AgentStatus = serde_json::from_str(&text).ok()?;
    parse_account(&status.identity?)
}

/// Returns the last segment of `spiffe://<trust domain>/ns/<namespace>/sa/<service account>`.
fn parse_account(identity: &str) -> Option<String> {
    let (_, account) = identity.rsplit_once("/sa/")?;
    (!account.is_empty()).then(|| account.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_account_is_the_last_segment_of_the_spiffe_id() {
        let check = |identity: &str, expected: Option<&str>| {
            assert_eq!(parse_account(identity).as_deref(), expected, "{identity}");
        };
        check("spiffe://mesh.test/ns/shop/sa/web", Some("web"));
        check("spiffe://mesh.test/ns/shop/sa/", None);
        check("spiffe://mesh.test/admin/root", None);
    }
}
