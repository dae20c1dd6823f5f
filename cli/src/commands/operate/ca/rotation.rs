//! Root CA rotation: starts it, aborts it and shows its progress.

use serde::Serialize;
use xds_api::generated::maille::v1 as api;

use super::{CertificateView, certificate};
use crate::cluster::{Client, Cluster};
use crate::convergence;
use crate::failure::Outcome;
use crate::printer::{Printer, format_time, pluralize};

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
}

pub(super) async fn rotate(abort: bool, cluster: &Cluster, printer: Printer) -> Outcome {
    let request = api::RotateRequest {
        abort,
        client: cluster.client_id().to_string(),
        sequence: 1,
    };
    let call = async |mut client: Client| client.rotate(request.clone()).await;
    let context = if abort {
        "cannot abort the root CA rotation"
    } else {
        "cannot start the root CA rotation"
    };
    let response = cluster.request(context, call).await?;
    let output = RotateOutput {
        index: response.index,
    };
    let message = if abort {
        "root CA rotation aborted; the mesh keeps its current root\n"
    } else {
        "root CA rotation started. The new root starts signing once all proxies trust it, and the old root is removed after its last certificate expires. Both steps are automatic.\n`maille ca rotation` shows the progress; `maille ca rotate --abort` aborts the rotation until the new root starts signing\n"
    };
    printer.text(&output, || message.to_owned())
}

pub(super) async fn show(cluster: &Cluster, printer: Printer) -> Outcome {
    let call = async |mut client: Client| client.rotation(api::RotationRequest {}).await;
    let response = cluster
        .request("cannot read the root CA rotation status", call)
        .await?;
    let unreachable = response
        .trust
        .iter()
        .flat_map(|trust| &trust.silent_controllers);
    convergence::warn_unreachable(&unreachable.cloned().collect::<Vec<_>>());
    let rotation = view(response);
    printer.text(&rotation, || describe(&rotation))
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
    }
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
        return format!(
            "no rotation in progress: {signer} is the active root and expires at {until}\n"
        );
    };
    let name = &other.subject;
    let mut lines = match other.phase {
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
                0 => "all proxies trust it; it becomes active shortly".to_owned(),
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
