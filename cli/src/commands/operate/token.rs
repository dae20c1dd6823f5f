//! `maille token`: join tokens for workloads and controllers.

use std::collections::BTreeMap;

use cli_core::cluster::{Client, Cluster};
use cli_core::failure::{Exit, Failure, FailureContext, Outcome};
use cli_core::printer::{Printer, Rows, eprint, format_time, or_dash, pluralize};
use serde::Serialize;
use xds_api::generated::maille::v1 as api;
use xds_api::generated::maille::v1::create_token_request::Purpose;
use xds_api::join_token::{JoinToken, JoinTokenError};

use crate::args::hosts::JoinTerms;
use crate::args::operate::{Token, TokenAction, TokenCreate};

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct CreatedToken {
    id: String,
    token: String,
    spiffe_id: String,
    expires_at: String,
    index: u64,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct TokenView {
    id: String,
    purpose: &'static str,
    spiffe_id: String,
    expires_at: String,
    used_at: String,
    author: String,
    /// The hosts that a reusable token has admitted.
    #[serde(skip_serializing_if = "Option::is_none")]
    hosts: Option<HostCount>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    labels: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    networks: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    jwt: Option<JwtView>,
}

#[derive(Serialize)]
struct HostCount {
    joined: u32,
    max: u32,
}

#[derive(Serialize)]
struct JwtView {
    issuer: String,
    audience: String,
    claims: BTreeMap<String, String>,
}

#[derive(Serialize)]
struct RevokedToken {
    revoked: String,
    index: u64,
    hosts: Vec<String>,
}

pub(in crate::commands) async fn run(args: &Token, cluster: &Cluster, printer: Printer) -> Outcome {
    match &args.action {
        TokenAction::Create(create) => create_token(create, cluster, printer).await,
        TokenAction::List => list(cluster, printer).await,
        TokenAction::Revoke { id } => revoke(id, cluster, printer).await,
    }
}

async fn create_token(args: &TokenCreate, cluster: &Cluster, printer: Printer) -> Outcome {
    let purpose = if args.controller {
        Purpose::Controller
    } else {
        Purpose::Workload
    };
    let request = api::CreateTokenRequest {
        purpose: purpose.into(),
        namespace: if args.controller {
            String::new()
        } else {
            args.namespace.clone()
        },
        service_account: args.service_account.clone().unwrap_or_default(),
        lifetime_seconds: args.lifetime,
        terms: to_terms(&args.terms)?,
        client: cluster.client_id().to_string(),
        sequence: 1,
    };
    let call = async |mut client: Client| client.create_token(request.clone()).await;
    let response = cluster.request("cannot create a token", call).await?;
    if response.terms != request.terms {
        let message =
            "the controller is too old for a token with labels, networks or several hosts";
        let hint = format!(
            "run `maille token revoke {}`, and upgrade the controllers",
            response.id
        );
        return Err(Failure::new(Exit::Failed, message).hint(hint));
    }
    let expires_at = format_time(response.expires_at);
    if !printer.is_structured() {
        let grants = if args.controller {
            "lets one controller join".to_string()
        } else if args.terms.reusable {
            let hosts = pluralize(args.terms.max_hosts, "host", "hosts");
            format!("grants {} to {hosts}", response.spiffe_id)
        } else {
            format!("grants {} once", response.spiffe_id)
        };
        eprint(&format!(
            "token {}: {grants}, expires at {expires_at}; it will not be shown again",
            response.id
        ));
    }
    if args.at.is_empty() && !args.controller && is_cluster_internal(&response.token) {
        eprint(
            "warning: the controller addresses in this token resolve only inside the Kubernetes cluster; for a host outside the cluster, pass --at with an address that it can reach (see docs/guides/hosts-and-kubernetes.md)",
        );
    }
    let token = with_controllers(response.token, &args.at)
        .context("cannot write the controllers' addresses into the token")?;
    let created = CreatedToken {
        id: response.id,
        token,
        spiffe_id: response.spiffe_id,
        expires_at,
        index: response.index,
    };
    printer.text(&created, || format!("{}\n", created.token))
}

/// Returns `None` for a plain single-use token.
fn to_terms(args: &JoinTerms) -> Outcome<Option<api::JoinTerms>> {
    let claims = to_map("--jwt-claim", &args.jwt_claims)?;
    let terms = api::JoinTerms {
        max_hosts: if args.reusable { args.max_hosts } else { 0 },
        labels: to_map("--label", &args.labels)?,
        networks: args.networks.clone(),
        jwt: args.jwt_issuer.clone().map(|issuer| api::JoinJwtRule {
            issuer,
            audience: args.jwt_audience.clone().unwrap_or_default(),
            claims,
            jwks_url: args.jwks_url.clone().unwrap_or_default(),
        }),
    };
    Ok((terms != api::JoinTerms::default()).then_some(terms))
}

fn to_map(flag: &str, pairs: &[(String, String)]) -> Outcome<BTreeMap<String, String>> {
    let mut map = BTreeMap::new();
    for (key, value) in pairs {
        if map.insert(key.clone(), value.clone()).is_some() {
            let message = format!("{flag} names {key:?} twice; keep one of them");
            return Err(Failure::new(Exit::Usage, message));
        }
    }
    Ok(map)
}

/// Replaces the token's controller addresses, if any are given. They are not authenticated.
fn with_controllers(token: String, controllers: &[String]) -> Result<String, JoinTokenError> {
    if controllers.is_empty() {
        return Ok(token);
    }
    let mut token: JoinToken = token.parse()?;
    token.controllers = controllers.to_vec();
    Ok(token.to_string())
}

/// Returns whether the token has controller addresses that resolve only inside Kubernetes.
fn is_cluster_internal(token: &str) -> bool {
    let token = token.parse::<JoinToken>();
    token.is_ok_and(|token| {
        token
            .controllers
            .iter()
            .any(|address| address.contains(".svc."))
    })
}

async fn list(cluster: &Cluster, printer: Printer) -> Outcome {
    let call = async |mut client: Client| client.list_tokens(api::ListTokensRequest {}).await;
    let response = cluster.request("cannot list the tokens", call).await?;
    let tokens = response.tokens.into_iter().map(to_view).collect::<Vec<_>>();
    printer.result(&tokens, || {
        let mut rows = Rows::new(["id", "purpose", "identity", "expires", "used"]).wide([
            "author",
            "labels",
            "networks",
            "jwt issuer",
        ]);
        for token in &tokens {
            let count = token.hosts.as_ref();
            let count = count.map(|hosts| format!("{} of {} hosts", hosts.joined, hosts.max));
            let labels = token
                .labels
                .iter()
                .map(|(key, value)| format!("{key}={value}"));
            rows.push([
                &token.id,
                token.purpose,
                &or_dash(&token.spiffe_id),
                &token.expires_at,
                count.as_ref().unwrap_or(&token.used_at),
                &token.author,
                &or_dash(&Vec::from_iter(labels).join(",")),
                &or_dash(&token.networks.join(",")),
                &or_dash(token.jwt.as_ref().map_or("", |jwt| &jwt.issuer)),
            ]);
        }
        rows
    })
}

fn to_view(token: api::Token) -> TokenView {
    let purpose = match token.purpose() {
        Purpose::Workload => "workload",
        Purpose::Controller => "controller",
        Purpose::Unspecified if token.is_invitation => "peering",
        Purpose::Unspecified => "unknown",
    };
    let (expires_at, used_at) = (format_time(token.expires_at), format_time(token.used_at));
    let terms = token.terms.unwrap_or_default();
    TokenView {
        hosts: (terms.max_hosts > 0).then_some(HostCount {
            joined: token.joined,
            max: terms.max_hosts,
        }),
        labels: terms.labels,
        networks: terms.networks,
        jwt: terms.jwt.map(|rule| JwtView {
            issuer: rule.issuer,
            audience: rule.audience,
            claims: rule.claims,
        }),
        id: token.id,
        purpose,
        spiffe_id: token.spiffe_id,
        expires_at,
        used_at,
        author: token.author,
    }
}

async fn revoke(id: &str, cluster: &Cluster, printer: Printer) -> Outcome {
    let request = api::RevokeTokenRequest {
        id: id.to_string(),
        client: cluster.client_id().to_string(),
        sequence: 1,
    };
    let call = async |mut client: Client| client.revoke_token(request.clone()).await;
    let context = format!("cannot revoke token {id}");
    let response = cluster.request(&context, call).await?;
    let revoked = RevokedToken {
        revoked: id.to_string(),
        index: response.index,
        hosts: response.hosts,
    };
    printer.text(&revoked, || {
        let joined = revoked
            .hosts
            .iter()
            .flat_map(|host| ["joined: ", host, "\n"]);
        format!("revoked {id}\n{}", String::from_iter(joined))
    })?;
    if !revoked.hosts.is_empty() {
        eprint("those hosts keep renewing their certificates; `maille ca revoke` ends that");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn overriding_addresses_changes_nothing_else_in_the_token() {
        let original = JoinToken {
            id: "t1".to_owned(),
            secret: vec![7; 32],
            spiffe_id: "spiffe://mesh.test/ns/shop/sa/web".to_owned(),
            controllers: vec![
                "maille-controller-0.maille-peers.maille-system.svc.cluster.local:4700".to_owned(),
            ],
            roots_sha256: vec![[9; 32]],
        };
        let same = with_controllers(original.to_string(), &[]).unwrap();
        assert_eq!(same, original.to_string());
        assert!(is_cluster_internal(&same));
        let external = ["mesh.example.com:4700".to_owned()];
        let other = with_controllers(same, &external).unwrap();
        assert!(!is_cluster_internal(&other));
        let other: JoinToken = other.parse().unwrap();
        let controllers = external.to_vec();
        assert_eq!(
            other,
            JoinToken {
                controllers,
                ..original
            }
        );
    }
}
