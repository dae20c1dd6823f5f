//! `maille token`: one-time tokens by which workloads and controllers join.

use serde::Serialize;
use xds_api::generated::maille::v1 as api;
use xds_api::generated::maille::v1::create_token_request::Purpose;
use xds_api::join_token::{JoinToken, JoinTokenError};

use crate::args::operate::{Token, TokenAction, TokenCreate};
use crate::cluster::Cluster;
use crate::failure::{Failure, Outcome};
use crate::printer::{Printer, Rows, or_dash, say, time};

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Created {
    id: String,
    token: String,
    spiffe_id: String,
    expires_at: String,
    index: u64,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Listed {
    id: String,
    purpose: &'static str,
    spiffe_id: String,
    expires_at: String,
    used_at: String,
    author: String,
}

#[derive(Serialize)]
struct Revoked {
    revoked: String,
    index: u64,
}

pub(super) async fn run(args: &Token, cluster: &Cluster, printer: Printer) -> Outcome {
    match &args.action {
        TokenAction::Create(create) => make(create, cluster, printer).await,
        TokenAction::List => list(cluster, printer).await,
        TokenAction::Revoke { id } => revoke(id, cluster, printer).await,
    }
}

async fn make(args: &TokenCreate, cluster: &Cluster, printer: Printer) -> Outcome {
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
        client: cluster.writer().to_string(),
        sequence: 1,
    };
    let answer = cluster
        .call(async |mut client| Ok(client.create_token(request.clone()).await?.into_inner()))
        .await;
    let answer =
        answer.map_err(|status| Failure::from_status("cannot create a token", &status, &[]))?;
    let expires_at = time(answer.expires_at);
    if !printer.for_programs() {
        let grants = if args.controller {
            "lets one controller join".to_string()
        } else {
            format!("grants {} once", answer.spiffe_id)
        };
        say(&format!(
            "token {}: {grants}, expires at {expires_at}; it will not be shown again",
            answer.id
        ));
    }
    if args.at.is_empty() && !args.controller && leads_inside(&answer.token) {
        say(
            "warning: the controller addresses in this token resolve only inside the Kubernetes cluster; for a host outside the cluster, pass --at with an address that it can reach (see docs/guides/install-hosts.md)",
        );
    }
    let token = reaching(answer.token, &args.at).map_err(|error| {
        Failure::failed("cannot write the controllers' addresses into the token").caused_by(error)
    })?;
    let created = Created {
        id: answer.id,
        token,
        spiffe_id: answer.spiffe_id,
        expires_at,
        index: answer.index,
    };
    printer.text(&created, || format!("{}\n", created.token))
}

/// The same token with other addresses of the controllers, if there are any. They are no part of what it proves.
fn reaching(token: String, controllers: &[String]) -> Result<String, JoinTokenError> {
    if controllers.is_empty() {
        return Ok(token);
    }
    let mut token: JoinToken = token.parse()?;
    token.controllers = controllers.to_vec();
    Ok(token.to_string())
}

/// Whether the controllers that a token names are a Kubernetes cluster's own affair.
fn leads_inside(token: &str) -> bool {
    let token = token.parse::<JoinToken>();
    token.is_ok_and(|token| token.controllers.iter().any(|at| at.contains(".svc.")))
}

async fn list(cluster: &Cluster, printer: Printer) -> Outcome {
    let answer = cluster
        .call(async |mut client| {
            Ok(client
                .list_tokens(api::ListTokensRequest {})
                .await?
                .into_inner())
        })
        .await;
    let answer =
        answer.map_err(|status| Failure::from_status("cannot list the tokens", &status, &[]))?;
    let tokens = answer.tokens.into_iter().map(listed).collect::<Vec<_>>();
    printer.result(&tokens, || {
        let mut rows = Rows::new(["id", "purpose", "identity", "expires", "used"]).wide(["author"]);
        for token in &tokens {
            rows.push([
                &token.id,
                token.purpose,
                &or_dash(&token.spiffe_id),
                &token.expires_at,
                &token.used_at,
                &token.author,
            ]);
        }
        rows
    })
}

fn listed(token: api::Token) -> Listed {
    let purpose = match token.purpose() {
        Purpose::Workload => "workload",
        Purpose::Controller => "controller",
        Purpose::Unspecified => "unknown",
    };
    let (expires_at, used_at) = (time(token.expires_at), time(token.used_at));
    Listed {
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
        client: cluster.writer().to_string(),
        sequence: 1,
    };
    let answer = cluster
        .call(async |mut client| Ok(client.revoke_token(request.clone()).await?.into_inner()))
        .await;
    let answer = answer.map_err(|status| {
        Failure::from_status(&format!("cannot revoke token {id}"), &status, &[])
    })?;
    printer.text(
        &Revoked {
            revoked: id.to_string(),
            index: answer.index,
        },
        || format!("revoked {id}\n"),
    )
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_token_for_a_host_elsewhere_differs_in_nothing_but_the_way() {
        let made = JoinToken {
            id: "t1".to_owned(),
            secret: vec![7; 32],
            spiffe_id: "spiffe://mesh.test/ns/shop/sa/web".to_owned(),
            controllers: vec![
                "maille-controller-0.maille-peers.maille-system.svc.cluster.local:4700".to_owned(),
            ],
            roots_sha256: vec![[9; 32]],
        };
        let same = reaching(made.to_string(), &[]).unwrap();
        assert_eq!(same, made.to_string());
        assert!(leads_inside(&same));
        let way = ["mesh.example.com:4700".to_owned()];
        let other = reaching(same, &way).unwrap();
        assert!(!leads_inside(&other));
        let other: JoinToken = other.parse().unwrap();
        let controllers = way.to_vec();
        assert_eq!(
            other,
            JoinToken {
                controllers,
                ..made
            }
        );
    }
}
