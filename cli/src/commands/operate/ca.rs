//! `maille ca`: trust roots, root rotation, issuance log verification and revocation.

mod pkcs7;
mod external;
mod log;
mod revocation;
mod rotation;
mod secrets;
mod trust_domain;

use cli_core::cluster::Cluster;
use cli_core::failure::{FailureContext, Outcome};
use cli_core::printer::{Printer, Rows, format_time, or_dash, print_data};
use jiff::Timestamp;
use serde::Serialize;
use xds_api::generated::maille::v1 as api;
use xds_api::runtime::pem;

use crate::args::operate::{Ca, CaAction};

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct AuthorityView {
    trust_domain: String,
    sealed: bool,
    issued: u64,
    chain_head: String,
    leaf_lifetime_seconds: u32,
    roots: Vec<CertificateView>,
    issuers: Vec<CertificateView>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct CertificateView {
    subject: String,
    /// For a root: `active`, `prepared` or `retiring`.
    phase: &'static str,
    controller: String,
    serial: String,
    not_before: String,
    not_after: String,
    fingerprint: String,
    pem: String,
    /// For a root: the external CA's certificate for it, then that CA's chain.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    external_chain: Vec<Self>,
}

pub(in crate::commands) async fn run(
    args: &Ca,
    open: impl AsyncFn() -> Outcome<Cluster>,
    printer: Printer,
) -> Outcome {
    let cluster = &open().await?;
    match &args.action {
        CaAction::Roots { pem } => roots(*pem, cluster, printer).await,
        CaAction::Log {
            from,
            identity,
            since,
        } => {
            let request = api::IssuanceLogRequest {
                from: *from,
                spiffe_id: identity.clone(),
                since: since.map_or(0, |span| {
                    Timestamp::now().as_second() - span.as_secs() as i64
                }),
            };
            log::print(request, cluster, printer).await
        }
        CaAction::Verify => log::verify(cluster, printer).await,
        CaAction::Revoke(args) => revocation::revoke(args, cluster, printer).await,
        CaAction::Revoked => revocation::list(cluster, printer).await,
        CaAction::Unrevoke { subject } => revocation::unrevoke(subject, cluster, printer).await,
        CaAction::Rotate { abort, self_signed } => {
            rotation::rotate(*abort, *self_signed, cluster, printer).await
        }
        CaAction::Request { subject } => {
            external::request(subject.as_deref(), cluster, printer).await
        }
        CaAction::Import { files } => external::import(files, cluster, printer).await,
        CaAction::Rotation => rotation::show(cluster, printer).await,
        CaAction::RotateSecrets { compromised } => {
            secrets::rotate(*compromised, cluster, open, printer).await
        }
        CaAction::ChangeTrustDomain { name, force, wait } => {
            let request = api::ChangeTrustDomainRequest {
                trust_domain: name.clone(),
                force: *force,
            };
            trust_domain::change(&request, *wait, cluster, printer).await
        }
    }
}

async fn authority(cluster: &Cluster) -> Outcome<api::AuthorityResponse> {
    let response = cluster.authority().await;
    response.rpc_context("cannot read the certificate authority")
}

async fn roots(pem: bool, cluster: &Cluster, printer: Printer) -> Outcome {
    let response = authority(cluster).await?;
    let authority = AuthorityView {
        trust_domain: response.trust_domain,
        sealed: response.sealed,
        issued: response.issued,
        chain_head: response.chain_head,
        leaf_lifetime_seconds: response.leaf_lifetime_seconds,
        roots: response.roots.into_iter().map(certificate).collect(),
        issuers: response.issuers.into_iter().map(certificate).collect(),
    };
    if pem {
        return print_data(
            &authority
                .roots
                .iter()
                .map(|root| root.pem.as_str())
                .collect::<String>(),
        );
    }
    printer.result(&authority, || {
        let mut rows = Rows::new(["type", "subject", "controller", "expires", "sha-256"])
            .wide(["serial", "valid from"]);
        let entries = authority
            .roots
            .iter()
            .flat_map(|root| {
                let purpose = match root.phase {
                    "active" => "root".to_owned(),
                    phase => format!("root, {phase}"),
                };
                let chain = root.external_chain.iter();
                std::iter::once((purpose, root)).chain(chain.map(|it| ("external".to_owned(), it)))
            })
            .chain(
                authority
                    .issuers
                    .iter()
                    .map(|issuer| ("issuer".to_owned(), issuer)),
            );
        for (purpose, certificate) in entries {
            rows.push([
                &purpose,
                &certificate.subject,
                &or_dash(&certificate.controller),
                &certificate.not_after,
                certificate
                    .fingerprint
                    .get(..16)
                    .unwrap_or(&certificate.fingerprint),
                &certificate.serial,
                &certificate.not_before,
            ]);
        }
        rows
    })
}

fn certificate(mut certificate: api::Certificate) -> CertificateView {
    let external_chain = std::mem::take(&mut certificate.external_chain).into_iter();
    CertificateView {
        phase: match certificate.phase() {
            api::RootPhase::Active => "active",
            api::RootPhase::Prepared => "prepared",
            api::RootPhase::Retiring => "retiring",
        },
        pem: pem::certificate(&certificate.der),
        subject: certificate.subject,
        controller: certificate.controller,
        serial: certificate.serial,
        not_before: format_time(certificate.not_before),
        not_after: format_time(certificate.not_after),
        fingerprint: certificate.fingerprint,
        external_chain: external_chain.map(self::certificate).collect(),
    }
}
