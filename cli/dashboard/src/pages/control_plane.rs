//! The page of the control plane: Raft members, peerings, lagging proxies, certificates and
//! rollouts.

use cli_core::cluster::Client;
use cli_core::failure::Outcome;
use cli_core::printer::{format_time, one_line};
use cli_core::traffic::PartyView;
use futures_util::join;
use jiff::Timestamp;
use maud::{Html, html};
use tonic::{Response, Status};
use xds_api::maille::v1::{self as api, RootPhase};

use super::members::Members;
use crate::frame::Content;
use crate::health::Health;
use crate::location::Location;
use crate::source::Source;
use crate::widgets::{self};

/// Longer than an election, so that one is not reported as a lost quorum.
const QUORUM_TIMEOUT_MILLIS: u32 = 2_000;

pub(crate) async fn control_plane(location: &Location, source: &Source) -> Outcome<Content> {
    let fetch = async |client: Client| {
        let [mut a, mut b, mut c] = [client.clone(), client.clone(), client];
        let (proxies, authority, health) = join!(
            a.proxies(api::ProxiesRequest::default()),
            b.authority(api::AuthorityRequest {}),
            c.health(api::HealthRequest {
                quorum_timeout_millis: QUORUM_TIMEOUT_MILLIS
            }),
        );
        Ok((
            proxies?.into_inner(),
            authority.map(Response::into_inner),
            health.map(Response::into_inner),
        ))
    };
    let cluster = source.cluster();
    let (state, members, peerings) = join!(
        source.call("cannot read the control plane's state", fetch),
        cluster.members(),
        super::peerings::fetch(source),
    );
    let (proxies, authority, health) = state?;
    let has_quorum = health.as_ref().ok().map(|health| health.has_quorum);
    let members = members.map(|it| Members::new(it, has_quorum, &proxies.silent_controllers));
    let status = health.map(|health| health.status.unwrap_or_default());
    let lagging: Vec<&api::Proxy> = proxies.proxies.iter().filter(|it| is_lagging(it)).collect();
    let live = html! {
        @if has_quorum == Some(false) {
            p .note.failing { "The controllers have no quorum. Traffic continues, but nothing can change until most voters are reachable." }
        }
        div .tiles {
            @if let Ok(members) = &members { (members.leader_tile()) }
            @if let Ok(status) = &status { (status_tiles(status)) }
            (widgets::tile("Proxies", &proxies.proxies.len().to_string(), Health::Idle))
            (widgets::tile("Lagging", &lagging.len().to_string(), if lagging.is_empty() { Health::Healthy } else { Health::Degraded }))
        }
        (section("Controllers", &members, Members::table))
        (section("Peered meshes", &peerings, |it| super::peerings::table(it)))
        (lagging_proxies(location, &lagging))
        (section("Certificates", &authority, |it| certificates(it, &proxies.proxies)))
        (section("Staged rollout", &status, rollout))
    };
    let silent = proxies.silent_controllers.iter();
    Ok(Content {
        notes: silent
            .map(|name| format!("{name} did not respond: its proxies are not listed"))
            .collect(),
        ..Content::new("Control plane", html! { h1 { "Control plane" } }, live)
    })
}

/// Renders a part of the page, or the reason why it is missing.
fn section<T>(title: &str, data: &Result<T, Status>, render: impl FnOnce(&T) -> Html) -> Html {
    match data {
        Ok(data) => render(data),
        Err(status) => widgets::table(title, [], std::iter::empty(), status.message()),
    }
}

fn status_tiles(status: &api::StatusResponse) -> Html {
    let index = status.state.as_ref().map_or(0, |state| state.index);
    html! {
        (widgets::tile("Term", &status.term.to_string(), Health::Idle))
        (widgets::tile("Mesh index", &index.to_string(), Health::Idle))
        (widgets::tile("Feature level", &status.feature_level.to_string(), Health::Idle))
    }
}

fn is_lagging(proxy: &api::Proxy) -> bool {
    proxy.behind_seconds > 0 || !proxy.last_nack.is_empty() || proxy.controller.is_empty()
}

fn lagging_proxies(location: &Location, proxies: &[&api::Proxy]) -> Html {
    let cells = proxies.iter().map(|proxy| {
        let (namespace, name) = proxy.node.split_once('/').unwrap_or_default();
        html! {
            td { (widgets::party(location, &PartyView::new(PartyView::WORKLOAD, namespace, name))) }
            td {
                @if proxy.controller.is_empty() { (Health::Failing.badge("disconnected")) }
                @else if proxy.last_nack.is_empty() { (Health::Degraded.badge(&format!("{} s behind", proxy.behind_seconds))) }
                @else { (Health::Failing.badge("rejected its config")) }
            }
            td .muted { (one_line(&proxy.kind)) " " (one_line(&proxy.version)) }
            td .muted { (proxy.controller) }
            td .request { (one_line(&proxy.last_nack)) }
        }
    });
    let headings = ["Workload", "State", "Proxy", "Controller", "Error"];
    widgets::table(
        "Lagging proxies",
        headings,
        cells,
        "Every proxy has acknowledged the current configuration.",
    )
}

fn certificates(authority: &api::AuthorityResponse, proxies: &[api::Proxy]) -> Html {
    let roots = authority.roots.iter().map(|root| {
        let role = match root.phase() {
            RootPhase::Active => "Root",
            RootPhase::Prepared => "Root, being distributed",
            RootPhase::Retiring => "Root, retiring",
        };
        (role, &authority.trust_domain, root.not_after)
    });
    let issuers = authority
        .issuers
        .iter()
        .map(|it| ("Issuer", &it.controller, it.not_after));
    let leaves = proxies
        .iter()
        .filter(|proxy| proxy.certificate_not_after > 0);
    let first = leaves.min_by_key(|proxy| proxy.certificate_not_after);
    let first = first.map(|it| {
        (
            "Workload, the first to expire",
            &it.node,
            it.certificate_not_after,
        )
    });
    let rows: Vec<_> = roots.chain(issuers).chain(first).collect();
    let cells = rows.iter().map(|(role, holder, not_after)| {
        html! {
            td { (role) }
            td { (holder) }
            td .muted { (format_time(*not_after)) }
            td { (remaining(not_after - Timestamp::now().as_second())) }
        }
    });
    widgets::table(
        "Certificates",
        ["Certificate", "Holder", "Expires", "Remaining"],
        cells,
        "The CA has no root yet.",
    )
}

fn remaining(seconds: i64) -> Html {
    if seconds > 0 {
        html! { (widgets::duration(seconds)) }
    } else {
        Health::Failing.badge("expired")
    }
}

fn rollout(status: &api::StatusResponse) -> Html {
    let cells = status.rollout.iter().map(|rollout| html! {
        td { (rollout.id) }
        td { progress max="100" value=(rollout.share) aria-label="Share of proxies" {} " " (rollout.share) "%" }
        td .request { (rollout.objects.join(", ")) }
        td .muted { (rollout.author) }
    });
    widgets::table(
        "Staged rollout",
        ["ID", "Share of proxies", "Objects", "Author"],
        cells,
        "No rollout is in progress.",
    )
}
