//! The checks of the root CA's expiry and renewal.

use std::collections::BTreeSet;

use cli_core::cluster::Cluster;
use cli_core::printer::{format_time, pluralize};
use xds_api::generated::maille::v1 as api;

use crate::commands::check::{CheckId, Finding};

/// A root that expires within this time must be rotated now.
const ROOT_WARNING_SECONDS: i64 = 30 * 24 * 3600;
/// The time that an automatic renewal gets to activate the next root.
const RENEWAL_SECONDS: i64 = 24 * 3600;

/// Checks that the active root does not expire soon. A retiring root may expire.
pub(super) fn validity(authority: &api::AuthorityResponse, now: i64) -> Finding {
    let external = authority.external_ca.clone().unwrap_or_default();
    // An external CA may grant only a few weeks at a time.
    let is_scheduled = !external.signer.is_empty() && now < external.renew_at + RENEWAL_SECONDS;
    let soon = now
        + if is_scheduled {
            0
        } else {
            ROOT_WARNING_SECONDS
        };
    let in_phase = |phase: api::RootPhase| {
        let roots = authority.roots.iter();
        roots.filter(move |root| root.phase() == phase)
    };
    let expiring = in_phase(api::RootPhase::Active)
        .filter(|root| root.not_after < soon)
        .map(|root| root.subject.as_str())
        .collect::<Vec<_>>();
    let has_successor = in_phase(api::RootPhase::Prepared).next().is_some();
    let remedy = if has_successor {
        "`maille ca rotation` shows what the rotation is waiting for"
    } else if external.signer.is_empty() && external.renew_at != 0 {
        "renew it with `maille ca request` and `maille ca import`"
    } else {
        "rotate it with `maille ca rotate`"
    };
    if let Some(root) = authority.roots.iter().rfind(|root| root.compromised) {
        let remedy = if root.phase() == api::RootPhase::Retiring {
            "`maille ca rotation` shows when it will be retired"
        } else {
            remedy
        };
        let detail = format!(
            "{} is compromised, and still trusted; {remedy}",
            root.subject
        );
        return Finding::failed(CheckId::RootsValid, detail);
    }
    let rotation_note = if has_successor || in_phase(api::RootPhase::Retiring).next().is_some() {
        "; a rotation is in progress, see `maille ca rotation`"
    } else {
        ""
    };
    Finding::new(
        CheckId::RootsValid,
        expiring.is_empty() && !authority.roots.is_empty(),
        format!(
            "{}, {} issued{rotation_note}",
            pluralize(authority.roots.len(), "root", "roots"),
            pluralize(authority.issued, "certificate", "certificates")
        ),
        if authority.roots.is_empty() {
            "the mesh has no root CA yet".to_string()
        } else {
            format!("{} expires within 30 days; {remedy}", expiring.join(", "))
        },
    )
}

/// Checks the renewal by an external CA. A due request that is signed by hand is only a warning.
/// `gap` explains why some controllers were not queried.
pub(super) async fn renewal(
    authority: &api::AuthorityResponse,
    cluster: &Cluster,
    gap: Option<&str>,
) -> Finding {
    let responses =
        cluster.call_each(async |mut client| client.rotation(api::RotationRequest {}).await);
    let responses = responses.await.into_iter().flatten();
    let statuses = responses.map(|it| it.into_inner().external_ca.unwrap_or_default());
    let statuses: Vec<_> = statuses.collect();
    let signers = statuses.iter().map(|it| &it.signer);
    if signers.collect::<BTreeSet<_>>().len() > 1 {
        let text = "the controllers have different `externalCA` sections, and only the leader's applies; give all the same, and restart them";
        return Finding::failed(CheckId::RootsRenew, text.to_owned());
    }
    let external = authority.external_ca.clone().unwrap_or_default();
    let (signer, time) = (&external.signer, format_time(external.renew_at));
    let good = match (signer.is_empty(), external.renew_at) {
        (true, 0) => "no external CA has signed the root".to_owned(),
        (true, _) => format!("renew the root by hand from {time}"),
        (false, 0) => format!("the mesh is moving under {signer}"),
        (false, _) => format!("{signer} renews the root at {time}"),
    };
    let failures = statuses.iter().map(|it| it.access_failure.as_str());
    let failures: Vec<_> = failures.filter(|it| !it.is_empty()).collect();
    let failure = if external.failure.is_empty() {
        failures.join("; ")
    } else {
        external.failure
    };
    let finding = Finding::new(CheckId::RootsRenew, failure.is_empty(), good, failure);
    if signer.is_empty() {
        finding.or_warning()
    } else {
        finding.unknown_if(gap)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_short_root_passes_until_its_automatic_renewal_is_overdue() {
        let passes = |signer: &str, now| {
            let root = api::Certificate {
                not_after: ROOT_WARNING_SECONDS - 1,
                ..Default::default()
            };
            let external = api::ExternalCa {
                signer: signer.to_owned(),
                renew_at: 1_000,
                ..Default::default()
            };
            let authority = api::AuthorityResponse {
                roots: vec![root],
                external_ca: Some(external),
                ..Default::default()
            };
            validity(&authority, now).passed()
        };
        assert!(passes("Vault", 1_000));
        assert!(!passes("Vault", 1_000 + RENEWAL_SECONDS));
        assert!(!passes("", 0));
    }

    #[test]
    fn an_expiring_root_is_reported_until_another_is_active() {
        use api::RootPhase::{Active, Prepared, Retiring};
        let check = |phases: [(api::RootPhase, i64); 2], expected: Option<&str>| {
            let root = |(phase, not_after): (api::RootPhase, i64)| api::Certificate {
                phase: phase.into(),
                not_after,
                ..Default::default()
            };
            let authority = api::AuthorityResponse {
                roots: phases.map(root).into(),
                ..Default::default()
            };
            let found = validity(&authority, 0);
            assert_eq!(found.passed(), expected.is_none(), "{found:?}");
            assert!(found.detail.contains(expected.unwrap_or("2 roots")));
        };
        let late = 10 * ROOT_WARNING_SECONDS;
        check([(Active, 5), (Active, late)], Some("`maille ca rotate`"));
        check(
            [(Active, 5), (Prepared, late)],
            Some("`maille ca rotation`"),
        );
        check([(Retiring, 5), (Active, late)], None);
    }
}
