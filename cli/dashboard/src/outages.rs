//! The Gateways, Services and workloads that should run and do not. Traffic cannot show them,
//! because no proxy counts a request that reaches none.

use std::collections::BTreeSet;
use std::time::Duration;

use cli_core::cluster::Client;
use cli_core::printer::one_line;
use cli_core::traffic::PartyView;
use maud::{Html, html};
use xds_api::gateway::service_account;
use xds_api::maille::v1::{self as api, UnhealthyServicesRequest, WorkloadSummary};

use super::location::{GATEWAY, Location};
use super::widgets::{self, Availability};

/// Longer than a controller waits for the others, but short enough for the page to stay current.
const TIMEOUT: Duration = Duration::from_secs(4);

#[derive(Debug, Default)]
pub(super) struct Outages {
    /// The most fundamental first.
    pub(super) list: Vec<Outage>,
    /// The reason why the list is unknown.
    error: Option<String>,
}

#[derive(Debug)]
pub(super) struct Outage {
    pub(super) subject: PartyView,
    /// The workloads under whose names a Gateway's traffic appears.
    pub(super) proxies: BTreeSet<PartyView>,
    cause: String,
}

impl Outages {
    /// Lists the outages of a namespace, or of all. A failure leaves the rest of the page intact.
    pub(super) async fn fetch(client: &Client, namespace: &str) -> Self {
        let mut client = client.clone();
        let request = UnhealthyServicesRequest {
            namespace: namespace.to_owned(),
        };
        let error = match tokio::time::timeout(TIMEOUT, client.unhealthy_services(request)).await {
            Ok(Ok(response)) => return Self::new(response.into_inner().outages),
            Ok(Err(status)) => status.message().to_owned(),
            Err(_) => "the request timed out".to_owned(),
        };
        Self::unknown(error)
    }

    pub(super) fn new(outages: Vec<api::Outage>) -> Self {
        let list = outages.into_iter().map(|outage| Outage {
            subject: PartyView::new(&outage.kind, &outage.namespace, &outage.name),
            proxies: BTreeSet::new(),
            cause: outage.cause,
        });
        Self {
            list: list.collect(),
            error: None,
        }
    }

    pub(super) fn unknown(error: String) -> Self {
        Self {
            list: Vec::new(),
            error: Some(error),
        }
    }

    /// Adds a workload to the outage of the Gateway that has its identity, if there is one.
    pub(super) fn add_proxy(&mut self, workload: &PartyView, identity: &str) {
        for outage in &mut self.list {
            let gateway = &outage.subject;
            if gateway.kind == GATEWAY && is_proxy_of(&gateway.namespace, &gateway.name, identity) {
                outage.proxies.insert(workload.clone());
            }
        }
    }

    /// Calls [`Self::add_proxy`] for each registered workload.
    pub(super) fn add_proxies(&mut self, workloads: &[WorkloadSummary]) {
        for party in workloads.iter().flat_map(|workload| &workload.party) {
            self.add_proxy(&PartyView::owner_of(party), &party.identity);
        }
    }

    pub(super) fn includes(&self, party: &PartyView) -> bool {
        self.list.iter().any(|outage| outage.includes(party))
    }

    pub(super) fn availability(&self) -> Availability {
        if self.error.is_some() {
            Availability::Unknown
        } else if self.list.is_empty() {
            Availability::Up
        } else {
            Availability::Down
        }
    }

    /// Renders a warning if the outages are unknown.
    pub(super) fn warning(&self) -> Html {
        html! {
            @if let Some(error) = &self.error {
                p .note.degraded { "Cannot check for outages: " (one_line(error)) }
            }
        }
    }

    /// Renders each outage as a note, for a page without a list of problems.
    pub(super) fn notes(&self, location: &Location) -> Html {
        html! {
            (self.warning())
            @for outage in &self.list { p .note.failing { (outage.render(location)) } }
        }
    }
}

impl Outage {
    /// Returns the subject and its proxies.
    pub(super) fn parties(&self) -> impl Iterator<Item = &PartyView> {
        [&self.subject].into_iter().chain(&self.proxies)
    }

    pub(super) fn includes(&self, party: &PartyView) -> bool {
        self.parties().any(|own| own == party)
    }

    pub(super) fn render(&self, location: &Location) -> Html {
        html! {
            (self.subject.kind) " " (widgets::party(location, &self.subject)) ": " (one_line(&self.cause))
        }
    }
}

/// Returns whether an identity is that of a Gateway's proxies.
pub(super) fn is_proxy_of(namespace: &str, gateway: &str, identity: &str) -> bool {
    identity.ends_with(&format!("/ns/{namespace}/sa/{}", service_account(gateway)))
}
