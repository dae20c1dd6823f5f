//! Finds workloads by their owner and by their labels.

use std::collections::{BTreeMap, BTreeSet};

use cli_core::args::resource::Resource;
use cli_core::cluster::Cluster;
use cli_core::failure::Outcome;
use cli_core::traffic::{self, PartyView};
use cli_core::util::candidate_index::CandidateIndex;
use xds_api::maille::v1::party::Kind;
use xds_api::maille::v1::{TrafficRow, TrafficSelector, WorkloadSummary, WorkloadsRequest};

/// The prefixes of labels that differ between an owner's pods or revisions.
const VOLATILE_LABELS: [&str; 10] = [
    "apps.kubernetes.io/pod-index",
    "batch.kubernetes.io/",
    "controller-revision-hash",
    "controller-uid",
    "job-name",
    "maille.dev/",
    "pod-template-",
    "rollouts-pod-template-hash",
    "statefulset.kubernetes.io/",
    "topology.kubernetes.io/",
];
/// For more servers, listing their whole namespace takes fewer requests.
const MAX_QUERIED_SERVERS: usize = 8;

pub(super) type Labels = BTreeMap<String, String>;

#[derive(Debug, Default)]
pub(super) struct OwnerIndex<'a> {
    /// The labels of each owner's workloads.
    members: BTreeMap<PartyView, Vec<&'a Labels>>,
    /// Each distinct set of labels, with the owners of the workloads that have it.
    owners: CandidateIndex<(&'a Labels, BTreeSet<PartyView>)>,
}

impl<'a> OwnerIndex<'a> {
    pub(super) fn new(workloads: &'a [WorkloadSummary]) -> Self {
        let mut index = Self::default();
        let mut owners = BTreeMap::<(&str, &Labels), BTreeSet<PartyView>>::new();
        for WorkloadSummary { party, labels, .. } in workloads {
            let Some(party) = party else {
                continue;
            };
            let owner = PartyView::owner_of(party);
            if party.kind() == Kind::Workload {
                index.members.entry(owner.clone()).or_default().push(labels);
            }
            let same_labels = owners.entry((party.namespace.as_str(), labels));
            same_labels.or_default().insert(owner);
        }
        for ((namespace, labels), owners) in owners {
            index
                .owners
                .insert(namespace, pairs(labels), (labels, owners));
        }
        index
    }

    /// Returns the labels that all workloads of an owner have, and will have after a rollout.
    pub(super) fn stable_labels(&self, owner: &PartyView) -> Labels {
        let members = self.members.get(owner).map_or(&[][..], Vec::as_slice);
        let Some((first, others)) = members.split_first() else {
            return Labels::new();
        };
        let mut common = Labels::clone(first);
        common.retain(|key, value| others.iter().all(|labels| labels.get(key) == Some(value)));
        common.retain(|key, _| !VOLATILE_LABELS.iter().any(|prefix| key.starts_with(prefix)));
        common
    }

    /// Returns the owners of a namespace's workloads that have these labels, and further ones.
    pub(super) fn owners_with_more(&self, namespace: &str, selector: &Labels) -> Vec<&PartyView> {
        let mut found = Vec::new();
        for (labels, owners) in self.owners.selected_by(namespace, pairs(selector)) {
            let has_label = |(key, value): (&String, &String)| labels.get(key) == Some(value);
            if *labels != selector && selector.iter().all(has_label) {
                found.extend(owners);
            }
        }
        found
    }
}

/// Lists at least the workloads of the rows' servers, and those that have the same stable labels.
pub(super) async fn fetch(
    cluster: &Cluster,
    namespace: &TrafficSelector,
    rows: &[TrafficRow],
) -> Outcome<Vec<WorkloadSummary>> {
    let flows = rows.iter().filter_map(|row| row.flow.as_ref());
    let servers = BTreeSet::from_iter(flows.map(|flow| PartyView::of(flow.server.as_ref())));
    if servers.len() > MAX_QUERIED_SERVERS {
        return Ok(traffic::workloads(cluster, namespace).await?.workloads);
    }
    let mut found = Vec::new();
    for server in servers {
        let Some(selector) = server.selector() else {
            continue;
        };
        let members = traffic::workloads(cluster, &selector).await?.workloads;
        let labels = OwnerIndex::new(&members).stable_labels(&server);
        if !labels.is_empty() {
            let request = WorkloadsRequest {
                selector: Some(Resource::default().selector(&server.namespace)),
                labels: labels.into_iter().collect(),
            };
            found.extend(
                traffic::request_workloads(cluster, request)
                    .await?
                    .workloads,
            );
        }
        found.extend(members);
    }
    Ok(found)
}

fn pairs(labels: &Labels) -> impl Iterator<Item = (&str, &str)> {
    labels
        .iter()
        .map(|(key, value)| (key.as_str(), value.as_str()))
}
