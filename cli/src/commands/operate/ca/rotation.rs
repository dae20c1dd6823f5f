//! Root CA rotation: starts it, aborts it and shows its progress.

use std::time::Duration;

use cli_core::cluster::{Client, Cluster};
use cli_core::failure::{Failure, Outcome};
use cli_core::printer::eprint;
use cli_core::printer::{Printer, format_time, one_line, pluralize, with_progress};
use cli_core::util::retry::try_poll_until;
use serde::Serialize;
use xds_api::generated::maille::v1 as api;

use super::{CertificateView, certificate};
use crate::{convergence, peer_trust};

const CANNOT_START: &str = "cannot start the root CA rotation";
/// Longer than a controller's first attempt at the external CA.
const SIGNING_TIMEOUT: Duration = Duration::from_secs(45);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Serialize)]
struct RotateOutput {
    index: u64,
}

/// The progress of a rotation. `other` is `None` if none is in progress.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
struct RotationView {
    active: Option<CertificateView>,
    #[serde(skip_serializing_if = "Option::is_none")]
    other: Option<CertificateView>,
    since: String,
    /// The number of proxies that can send or receive traffic.
    proxies: u32,
    /// The number of proxies that do not trust the new root yet.
    behind: u32,
    /// The lagging proxies that the caller may see, each with the reason.
    waiting_for: Vec<String>,
    remaining_certificates: u64,
    remaining_until: String,
    late_controllers: Vec<String>,
    lagging_peerings: Vec<String>,
    /// The prepared root does not sign before this time.
    #[serde(skip_serializing_if = "Option::is_none")]
    activate_after: Option<String>,
    #[serde(rename = "externalCA", skip_serializing_if = "Option::is_none")]
    external_ca: Option<ExternalCaView>,
}

#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
struct ExternalCaView {
    /// Empty if requests are signed by hand.
    signer: String,
    renew_at: Option<String>,
    requested_at: Option<String>,
    failure: String,
    /// Why the responding controller cannot use the CA.
    access_failure: String,
}

pub(super) async fn rotate(
    abort: bool,
    self_signed: bool,
    cluster: &Cluster,
    printer: Printer,
) -> Outcome {
    let request = api::RotateRequest {
        abort,
        self_signed,
        client: cluster.client_id().to_string(),
        sequence: 1,
    };
    let call = async |mut client: Client| client.rotate(request.clone()).await;
    if abort {
        let response = cluster.request("cannot abort the root CA rotation", call);
        let index = response.await?.index;
        let message = "root CA rotation aborted; the mesh keeps its current root\n";
        return printer.text(&RotateOutput { index }, || message.to_owned());
    }
    let index = cluster.request(CANNOT_START, call).await?.index;
    wait_for_signature(cluster).await?;
    print_started(index, printer)
}

/// Waits until an external CA, if the controllers have asked one, has signed the new root.
async fn wait_for_signature(cluster: &Cluster) -> Outcome {
    let is_waiting = |status: &api::RotationResponse| {
        let external = status
            .external_ca
            .as_ref()
            .filter(|_| status.other.is_none());
        external.filter(|it| it.requested_at != 0).cloned()
    };
    let is_done = |status: &_| is_waiting(status).is_none_or(|it| !it.failure.is_empty());
    let polling = try_poll_until(
        SIGNING_TIMEOUT,
        POLL_INTERVAL,
        async || fetch(cluster).await,
        is_done,
    );
    let status = with_progress("the external CA", polling).await?;
    let Some(external) = is_waiting(&status) else {
        // A CA shortens the lifetime to its own, or to its maximum, without an error.
        if let Some((ca, root)) = status
            .external_ca
            .zip(status.other)
            .filter(|(ca, _)| !ca.signer.is_empty())
        {
            eprint(&format!(
                "{} has signed a root that expires at {}",
                ca.signer,
                format_time(root.not_after)
            ));
        }
        return Ok(());
    };
    let cause = match external.failure.as_str() {
        "" => format!(
            "{} has not responded yet, or the leader lacks `externalCA`",
            external.signer
        ),
        failure => failure.to_owned(),
    };
    Err(Failure::failed(format!("{CANNOT_START}: {cause}")).hint(
        "the controllers keep trying, and `maille ca rotation` shows the outcome; `maille ca rotate --abort` withdraws the request",
    ))
}

pub(super) fn print_started(index: u64, printer: Printer) -> Outcome {
    let message = "root CA rotation started. The new root starts signing once all proxies trust it, and the old root is removed after its last certificate expires. Both steps are automatic.\n`maille ca rotation` shows the progress; `maille ca rotate --abort` aborts the rotation until the new root starts signing\n";
    printer.text(&RotateOutput { index }, || message.to_owned())
}

async fn fetch(cluster: &Cluster) -> Outcome<api::RotationResponse> {
    let call = async |mut client: Client| client.rotation(api::RotationRequest {}).await;
    let context = "cannot read the root CA rotation status";
    cluster.request(context, call).await
}

pub(super) async fn show(cluster: &Cluster, printer: Printer) -> Outcome {
    let response = fetch(cluster).await?;
    let unreachable = response
        .trust
        .iter()
        .flat_map(|trust| &trust.silent_controllers);
    convergence::warn_unreachable(&unreachable.cloned().collect::<Vec<_>>());
    let rotation = view(response);
    printer.text(&rotation, || describe(&rotation))?;
    if !rotation.lagging_peerings.is_empty() && !printer.is_structured() {
        // The reasons only add detail, so a failure to get them is no error.
        let peers = peer_trust::fetch(cluster).await.unwrap_or_default();
        let is_remote = |gap: &api::TrustGap| gap.kind() != api::trust_gap::Kind::LocalProxies;
        for reason in peer_trust::describe(&peers, is_remote) {
            eprint(&reason);
        }
    }
    Ok(())
}

fn view(response: api::RotationResponse) -> RotationView {
    let trust = response.trust.unwrap_or_default();
    let mut waiting_for: Vec<String> = trust.laggards.iter().map(describe_laggard).collect();
    let unnamed = (trust.behind as usize).saturating_sub(waiting_for.len());
    if unnamed > 0 {
        waiting_for.push(format!("{unnamed} more"));
    }
    RotationView {
        active: response.active.map(certificate),
        other: response.other.map(certificate),
        since: format_time(response.since),
        proxies: trust.clients,
        behind: trust.behind,
        waiting_for,
        remaining_certificates: response.remaining,
        remaining_until: format_time(response.remaining_until),
        late_controllers: response.late_controllers,
        lagging_peerings: response.lagging_peerings,
        activate_after: optional_time(response.activate_after),
        external_ca: response.external_ca.map(|external| ExternalCaView {
            signer: external.signer,
            renew_at: optional_time(external.renew_at),
            requested_at: optional_time(external.requested_at),
            failure: external.failure,
            access_failure: external.access_failure,
        }),
    }
}

fn optional_time(unix_seconds: i64) -> Option<String> {
    (unix_seconds != 0).then(|| format_time(unix_seconds))
}

fn describe_external(external: &ExternalCaView) -> String {
    let is_by_hand = external.signer.is_empty();
    let line = match (&external.requested_at, &external.renew_at) {
        _ if !external.failure.is_empty() => external.failure.clone(),
        _ if !external.access_failure.is_empty() => external.access_failure.clone(),
        (Some(time), _) if is_by_hand => {
            format!("the request from {time} waits for `maille ca import`")
        }
        (None, Some(time)) if is_by_hand => {
            format!("renew it from {time}, with `maille ca request`")
        }
        (None, Some(time)) => format!("{} renews it at {time}", external.signer),
        _ => format!("waiting for {} to sign the next root", external.signer),
    };
    one_line(&line) + "\n"
}

fn describe_laggard(proxy: &api::Proxy) -> String {
    match proxy.last_nack.as_str() {
        "" => convergence::describe_laggard(proxy),
        nack => format!("{} (rejected {nack})", proxy.node),
    }
}

fn describe(rotation: &RotationView) -> String {
    let Some(active) = &rotation.active else {
        return "the mesh has no root CA yet\n".to_owned();
    };
    let (signer, since) = (&active.subject, &rotation.since);
    let Some(other) = &rotation.other else {
        let until = &active.not_after;
        let external = rotation.external_ca.as_ref().map(describe_external);
        return format!(
            "no rotation in progress: {signer} is the active root and expires at {until}\n{}",
            external.unwrap_or_default()
        );
    };
    let [signer, name] = [active, other].map(|root| {
        if active.subject == other.subject {
            format!("{} (serial {})", root.subject, root.serial)
        } else {
            root.subject.clone()
        }
    });
    let mut lines = match other.phase {
        "retiring" if rotation.remaining_certificates == 0 => vec![
            format!("{signer} has been the active root since {since}"),
            format!("{name} has no valid certificates left, and will be removed shortly"),
        ],
        "retiring" => vec![
            format!("{signer} has been the active root since {since}"),
            format!(
                "{name} will be removed after its last certificate expires: {} still valid, the last until {}",
                rotation.remaining_certificates, rotation.remaining_until
            ),
        ],
        _ => vec![
            format!("{signer} is the active root"),
            format!("{name} was prepared at {since} and becomes active once all proxies trust it"),
            match rotation.behind {
                0 if !rotation.lagging_peerings.is_empty() => format!(
                    "waiting for the proxies of the peered meshes {}; if one is gone, run `maille peering remove`",
                    rotation.lagging_peerings.join(", ")
                ),
                0 => match &rotation.activate_after {
                    Some(time) => format!(
                        "all proxies trust it; the clients of the bundle endpoint have until {time} to fetch it"
                    ),
                    None => "all proxies trust it; it becomes active shortly".to_owned(),
                },
                behind => format!(
                    "waiting for {behind} of {}:",
                    pluralize(rotation.proxies, "proxy", "proxies")
                ),
            },
        ],
    };
    lines.extend(
        rotation
            .waiting_for
            .iter()
            .map(|entry| format!("  {entry}")),
    );
    let late = rotation.late_controllers.iter();
    lines.extend(late.map(|controller| {
        format!(
            "{controller} has signed with the old root since the switch; see its log for the reason"
        )
    }));
    lines.join("\n") + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;
    use api::RootPhase;

    fn root(subject: &str, phase: RootPhase) -> Option<api::Certificate> {
        Some(api::Certificate {
            subject: subject.to_owned(),
            phase: phase.into(),
            not_after: 1_900_000_000,
            ..Default::default()
        })
    }

    #[test]
    fn each_phase_says_what_it_waits_for() {
        let proxy = |node: &str| api::Proxy {
            node: node.to_owned(),
            ..Default::default()
        };
        let laggards = vec![
            api::Proxy {
                controller: "c1".to_owned(),
                behind_seconds: 4,
                ..proxy("shop/web")
            },
            api::Proxy {
                controller: "c1".to_owned(),
                last_nack: "SDS: no such thing".to_owned(),
                ..proxy("shop/api")
            },
            api::Proxy {
                certificate_not_after: 1_800_000_000,
                ..proxy("shop/asleep")
            },
        ];
        let none = api::RotationResponse {
            active: root("CN=one", RootPhase::Active),
            ..Default::default()
        };
        let prepared = api::RotationResponse {
            other: root("CN=two", RootPhase::Prepared),
            since: 1_799_000_000,
            trust: Some(api::AwaitLiveResponse {
                clients: 20,
                behind: 5,
                laggards,
                ..Default::default()
            }),
            ..none.clone()
        };
        let retiring = api::RotationResponse {
            active: root("CN=two", RootPhase::Active),
            other: root("CN=one", RootPhase::Retiring),
            since: 1_799_000_000,
            remaining: 7,
            remaining_until: 1_799_086_400,
            late_controllers: vec!["c3".to_owned()],
            ..Default::default()
        };
        let texts = [none, prepared, retiring].map(|response| describe(&view(response)));
        insta::assert_snapshot!(texts.join("\n"));
    }
}
