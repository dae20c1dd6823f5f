//! Certificate revocation: `maille ca revoke`, `unrevoke` and `revoked`.

use serde::Serialize;
use xds_api::generated::maille::v1 as api;

use crate::args::operate::Revoke;
use crate::cluster::Cluster;
use crate::convergence;
use crate::failure::{Failure, Outcome};
use crate::printer::{Printer, Rows, eprint, format_time, or_dash};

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
    let response = cluster
        .call(async |mut client| Ok(client.revoke(request.clone()).await?.into_inner()))
        .await;
    let response =
        response.map_err(|status| failed(&format!("cannot revoke {}", args.subject), &status))?;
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
        match subject == spiffe_id {
            true => format!("revoked {subject}\n"),
            false => format!("revoked {subject} of {spiffe_id}\n"),
        }
    })?;
    match args.wait.wait {
        Some(timeout) => convergence::until_converged(cluster, index, timeout).await,
        None => Ok(()),
    }
}

pub(super) async fn unrevoke(subject: &str, cluster: &Cluster, printer: Printer) -> Outcome {
    let request = api::UnrevokeRequest {
        subject: subject.to_string(),
        client: cluster.client_id().to_string(),
        sequence: 1,
    };
    let response = cluster
        .call(async |mut client| Ok(client.unrevoke(request.clone()).await?.into_inner()))
        .await;
    let response = response
        .map_err(|status| failed(&format!("cannot undo the revocation of {subject}"), &status))?;
    let unrevoked = UnrevokeOutput {
        unrevoked: response.subject,
        index: response.index,
    };
    printer.text(&unrevoked, || {
        format!("{} is no longer revoked\n", unrevoked.unrevoked)
    })
}

pub(super) async fn list(cluster: &Cluster, printer: Printer) -> Outcome {
    let response = cluster
        .call(async |mut client| {
            Ok(client
                .revocations(api::RevocationsRequest {})
                .await?
                .into_inner())
        })
        .await;
    let response = response.map_err(|status| failed("cannot list revocations", &status))?;
    let revocations: Vec<RevocationView> = response.revocations.into_iter().map(to_view).collect();
    printer.result(&revocations, || {
        let mut rows = Rows::new(["identity", "certificate", "revoked", "until", "reason"])
            .wide(["author", "serial", "sha-256"]);
        for entry in &revocations {
            let digest = match entry.subject == entry.spiffe_id {
                true => "",
                false => &entry.subject,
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

fn failed(context: &str, status: &tonic::Status) -> Failure {
    Failure::from_status(context, status, &[])
}
