//! Certificate revocation: `maille ca revoke`, `unrevoke` and `revoked`.

use cli_core::cluster::{Client, Cluster};
use cli_core::failure::Outcome;
use cli_core::printer::{Printer, Rows, eprint, format_time, or_dash};
use serde::Serialize;
use tokio::time::Instant;
use xds_api::generated::maille::v1 as api;
use xds_api::spiffe::SpiffeId;

use crate::args::operate::Revoke;
use crate::{convergence, peer_trust};

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct RevocationView {
    subject: String,
    spiffe_id: String,
    serial: String,
    reason: String,
    author: String,
    revoked_at: String,
    /// Empty if the revocation never expires.
    until: String,
}

#[derive(Serialize)]
struct RevokeOutput {
    revoked: RevocationView,
    index: u64,
    warnings: Vec<String>,
}

#[derive(Serialize)]
struct UnrevokeOutput {
    unrevoked: String,
    index: u64,
}

pub(super) async fn revoke(args: &Revoke, cluster: &Cluster, printer: Printer) -> Outcome {
    let lifetime = args.lifetime.map_or(0, |lifetime| lifetime.as_secs());
    let request = api::RevokeRequest {
        subject: args.subject.clone(),
        reason: args.reason.clone(),
        lifetime_seconds: u32::try_from(lifetime).unwrap_or(u32::MAX),
        client: cluster.client_id().to_string(),
        sequence: 1,
    };
    let call = async |mut client: Client| client.revoke(request.clone()).await;
    let context = format!("cannot revoke {}", args.subject);
    let response = cluster.request(&context, call).await?;
    for warning in &response.warnings {
        eprint(&format!("warning: {warning}"));
    }
    let index = response.index;
    let revoked = RevokeOutput {
        revoked: to_view(response.revocation.unwrap_or_default()),
        index,
        warnings: response.warnings,
    };
    printer.text(&revoked, || {
        let RevocationView {
            subject, spiffe_id, ..
        } = &revoked.revoked;
        if subject == spiffe_id {
            format!("revoked {subject}\n")
        } else {
            format!("revoked {subject} of {spiffe_id}\n")
        }
    })?;
    let Some(limit) = args.wait.wait else {
        return Ok(());
    };
    let deadline = Instant::now() + limit;
    convergence::until_converged(cluster, index, limit).await?;
    let identity = revoked.revoked.spiffe_id.parse::<SpiffeId>();
    // An administrator has no access to peered meshes.
    if identity.is_ok_and(|identity| identity.namespace().is_none()) {
        return Ok(());
    }
    peer_trust::await_revocations(cluster, deadline).await
}

pub(super) async fn unrevoke(subject: &str, cluster: &Cluster, printer: Printer) -> Outcome {
    let request = api::UnrevokeRequest {
        subject: subject.to_string(),
        client: cluster.client_id().to_string(),
        sequence: 1,
    };
    let call = async |mut client: Client| client.unrevoke(request.clone()).await;
    let context = format!("cannot undo the revocation of {subject}");
    let response = cluster.request(&context, call).await?;
    let unrevoked = UnrevokeOutput {
        unrevoked: response.subject,
        index: response.index,
    };
    printer.text(&unrevoked, || {
        format!("{} is no longer revoked\n", unrevoked.unrevoked)
    })
}

pub(super) async fn list(cluster: &Cluster, printer: Printer) -> Outcome {
    let call = async |mut client: Client| client.revocations(api::RevocationsRequest {}).await;
    let response = cluster.request("cannot list revocations", call).await?;
    let revocations: Vec<RevocationView> = response.revocations.into_iter().map(to_view).collect();
    printer.result(&revocations, || {
        let mut rows = Rows::new(["identity", "certificate", "revoked", "until", "reason"])
            .wide(["author", "serial", "sha-256"]);
        for entry in &revocations {
            let digest = if entry.subject == entry.spiffe_id {
                ""
            } else {
                &entry.subject
            };
            let short = digest.get(..16).unwrap_or("all");
            rows.push([
                &entry.spiffe_id,
                short,
                &entry.revoked_at,
                &or_dash(&entry.until),
                &entry.reason,
                &entry.author,
                &or_dash(&entry.serial),
                &or_dash(digest),
            ]);
        }
        rows
    })
}

fn to_view(revocation: api::Revocation) -> RevocationView {
    RevocationView {
        subject: revocation.subject,
        spiffe_id: revocation.spiffe_id,
        serial: revocation.serial,
        reason: revocation.reason,
        author: revocation.author,
        revoked_at: format_time(revocation.revoked_at),
        until: match revocation.ends_at {
            0 => String::new(),
            end => format_time(end),
        },
    }
}
