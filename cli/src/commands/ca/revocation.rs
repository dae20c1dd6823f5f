//! The deny list: what is refused, by whose word, until when.

use serde::Serialize;
use xds_api::generated::maille::v1 as api;

use crate::args::operate::Revoke;
use crate::cluster::Cluster;
use crate::commands::wait;
use crate::failure::{Failure, Outcome};
use crate::printer::{Printer, Rows, or_dash, say, time};

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Revocation {
    subject: String,
    spiffe_id: String,
    serial: String,
    reason: String,
    author: String,
    revoked_at: String,
    /// Empty: it does not end.
    until: String,
}

#[derive(Serialize)]
struct Revoked {
    revoked: Revocation,
    index: u64,
    warnings: Vec<String>,
}

#[derive(Serialize)]
struct Unrevoked {
    unrevoked: String,
    index: u64,
}

pub(super) async fn revoke(args: &Revoke, cluster: &Cluster, printer: Printer) -> Outcome {
    let lifetime = args.lifetime.map_or(0, |lifetime| lifetime.as_secs());
    let request = api::RevokeRequest {
        subject: args.subject.clone(),
        reason: args.reason.clone(),
        lifetime_seconds: u32::try_from(lifetime).unwrap_or(u32::MAX),
        client: cluster.writer().to_string(),
        sequence: 1,
    };
    let answer = cluster
        .call(async |mut client| Ok(client.revoke(request.clone()).await?.into_inner()))
        .await;
    let answer =
        answer.map_err(|status| failed(&format!("cannot revoke {}", args.subject), &status))?;
    for warning in &answer.warnings {
        say(&format!("warning: {warning}"));
    }
    let index = answer.index;
    let revoked = Revoked {
        revoked: shown(answer.revocation.unwrap_or_default()),
        index,
        warnings: answer.warnings,
    };
    printer.text(&revoked, || {
        let Revocation {
            subject, spiffe_id, ..
        } = &revoked.revoked;
        match subject == spiffe_id {
            true => format!("revoked {subject}\n"),
            false => format!("revoked {subject} of {spiffe_id}\n"),
        }
    })?;
    match args.wait.wait {
        Some(limit) => wait::until_live(cluster, index, limit).await,
        None => Ok(()),
    }
}

pub(super) async fn unrevoke(subject: &str, cluster: &Cluster, printer: Printer) -> Outcome {
    let request = api::UnrevokeRequest {
        subject: subject.to_string(),
        client: cluster.writer().to_string(),
        sequence: 1,
    };
    let answer = cluster
        .call(async |mut client| Ok(client.unrevoke(request.clone()).await?.into_inner()))
        .await;
    let answer = answer
        .map_err(|status| failed(&format!("cannot undo the revocation of {subject}"), &status))?;
    let unrevoked = Unrevoked {
        unrevoked: answer.subject,
        index: answer.index,
    };
    printer.text(&unrevoked, || {
        format!("{} is no longer revoked\n", unrevoked.unrevoked)
    })
}

pub(super) async fn list(cluster: &Cluster, printer: Printer) -> Outcome {
    let answer = cluster
        .call(async |mut client| {
            Ok(client
                .revocations(api::RevocationsRequest {})
                .await?
                .into_inner())
        })
        .await;
    let answer = answer.map_err(|status| failed("cannot list revocations", &status))?;
    let revocations: Vec<Revocation> = answer.revocations.into_iter().map(shown).collect();
    printer.result(&revocations, || {
        let mut rows = Rows::new(["identity", "certificate", "revoked", "until", "reason"])
            .wide(["author", "serial", "sha-256"]);
        for one in &revocations {
            let digest = match one.subject == one.spiffe_id {
                true => "",
                false => &one.subject,
            };
            let short = digest.get(..16).unwrap_or("all");
            rows.push([
                &one.spiffe_id,
                short,
                &one.revoked_at,
                &or_dash(&one.until),
                &one.reason,
                &one.author,
                &or_dash(&one.serial),
                &or_dash(digest),
            ]);
        }
        rows
    })
}

fn shown(revocation: api::Revocation) -> Revocation {
    Revocation {
        subject: revocation.subject,
        spiffe_id: revocation.spiffe_id,
        serial: revocation.serial,
        reason: revocation.reason,
        author: revocation.author,
        revoked_at: time(revocation.revoked_at),
        until: match revocation.ends_at {
            0 => String::new(),
            end => time(end),
        },
    }
}

fn failed(doing: &str, status: &tonic::Status) -> Failure {
    Failure::from_status(doing, status, &[])
}
