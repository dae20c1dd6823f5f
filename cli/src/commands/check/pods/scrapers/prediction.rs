//! Predicts the scrapes of the cluster's own Prometheus, as `maille why` would.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use cli_core::cluster::{Client, Cluster};
use cli_core::failure::Outcome;
use cli_core::kubernetes::objects::{ObjectExt, Pod};
use cli_core::kubernetes::{Kubernetes, pod};
use xds_api::generated::maille::v1 as api;

use super::{ID, ScrapeTarget};
use crate::commands::check::Finding;

/// The labels with which the Prometheus Operator and the community's chart name the server.
const NAME_LABELS: [&str; 2] = ["app.kubernetes.io%2Fname", "app"];

/// Returns one running pod of each Prometheus. A user who may not list all pods finds none.
pub(super) async fn find_scrapers(kubernetes: &Kubernetes) -> Vec<Pod> {
    let mut found = Vec::new();
    for label in NAME_LABELS {
        let path = format!("/api/v1/pods?labelSelector={label}%3Dprometheus");
        found.extend(kubernetes.list_as::<Pod>(&path).await.unwrap_or_default());
    }
    let mut accounts = BTreeSet::new();
    found.retain(|it| {
        let account = it
            .spec
            .as_ref()
            .and_then(|spec| spec.service_account_name.clone());
        pod::is_ready(it) && accounts.insert((it.namespace().to_owned(), account))
    });
    found
}

/// Warns about the targets that deny every one of the `scrapers`.
pub(super) async fn finding(
    cluster: &Cluster,
    scrapers: &[Pod],
    targets: &[(&Pod, ScrapeTarget)],
) -> Outcome<Finding> {
    let mut seen = BTreeSet::new();
    let mut denied = Vec::new();
    for (target_pod, target) in targets {
        // Replicas have the same policies.
        let is_new = seen.insert((target_pod.namespace(), &target_pod.metadata.labels, target));
        let Some(url) = target_url(target_pod, target).filter(|_| is_new) else {
            continue;
        };
        let mut causes = Vec::new();
        for scraper in scrapers {
            causes.extend(denial(cluster, scraper, &url).await?);
        }
        if causes.len() == scrapers.len() {
            let name = target_pod.qualified_name();
            denied.push(format!("{name} (port {}: {})", target.port, causes[0]));
        }
    }
    let remedy = "Prometheus cannot scrape these pods. Allow it in one mesh-wide AuthorizationPolicy. \
        Without a sidecar, it also needs an override with `mode: Permissive` in MeshSettings, and a \
        rule for its networks; see docs/guides/mesh-wide-policies.md";
    let good = "Prometheus may scrape every port that is marked for it";
    Ok(Finding::from_offenders(ID, &denied, good, remedy).or_warning())
}

fn target_url(pod: &Pod, target: &ScrapeTarget) -> Option<String> {
    let address: IpAddr = pod.status.as_ref()?.pod_ip.as_ref()?.parse().ok()?;
    let address = SocketAddr::new(address, u16::try_from(target.port).ok()?);
    Some(format!(
        "http://{address}/{}",
        target.path.trim_start_matches('/')
    ))
}

/// Returns why a scrape is denied, if it is.
async fn denial(cluster: &Cluster, scraper: &Pod, url: &str) -> Outcome<Option<String>> {
    let request = api::WhyRequest {
        url: url.to_owned(),
        namespace: scraper.namespace().to_owned(),
        from: Some(api::TrafficSelector {
            namespace: scraper.namespace().to_owned(),
            kind: "Workload".to_owned(),
            name: scraper.name().to_owned(),
        }),
        ..api::WhyRequest::default()
    };
    let query = api::WhyQuery {
        request: Some(request),
        ..api::WhyQuery::default()
    };
    let call = async |mut client: Client| client.why(query.clone()).await;
    let explanation = cluster.request("cannot predict a scrape", call).await?;
    let is_denied = explanation.outcome() == api::Outcome::Deny;
    let result = explanation.results.into_iter().next();
    Ok(result.filter(|_| is_denied).map(|result| result.text))
}
