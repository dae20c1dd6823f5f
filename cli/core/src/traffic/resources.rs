//! The traffic of each resource of a kind, with its number of meshed pods.

use std::collections::BTreeMap;

use serde::Serialize;
use xds_api::maille::v1::{Flow, Party, TrafficRow, WorkloadSummary};

use super::figures::{Figures, group};
use super::party::{PartyView, is_meshed};

/// One resource and its traffic.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ResourceRow {
    #[serde(flatten)]
    pub resource: PartyView,
    /// Its pods, or its workloads on hosts.
    pub(crate) pods: u32,
    pub(crate) meshed_pods: u32,
    #[serde(flatten)]
    pub figures: Figures,
}

impl ResourceRow {
    pub fn meshed(&self) -> String {
        format!("{}/{}", self.meshed_pods, self.pods)
    }
}

/// Returns the Service that a flow was addressed to, and the one that it was routed to.
pub fn services_of_flow(flow: &Flow) -> Vec<PartyView> {
    let labels = [&flow.service, &flow.backend].into_iter();
    let mut services: Vec<_> = labels.filter_map(|it| PartyView::service(it)).collect();
    services.dedup();
    services
}

/// Returns the Services that select a workload.
pub fn services_of_workload(party: &Party, workload: &WorkloadSummary) -> Vec<PartyView> {
    let service = |name: &String| PartyView::new(PartyView::SERVICE, &party.namespace, name);
    workload.services.iter().map(service).collect()
}

/// Joins traffic and workloads by the resources that each belongs to.
pub fn resource_rows(
    rows: &[TrafficRow],
    of_flow: impl Fn(&Flow) -> Vec<PartyView>,
    workloads: &[WorkloadSummary],
    of_workload: impl Fn(&Party, &WorkloadSummary) -> Vec<PartyView>,
) -> Vec<ResourceRow> {
    let mut table: BTreeMap<PartyView, ResourceRow> = BTreeMap::new();
    for (resource, figures) in group(rows, of_flow) {
        table.entry(resource).or_default().figures = figures;
    }
    for workload in workloads {
        for resource in workload
            .party
            .iter()
            .flat_map(|it| of_workload(it, workload))
        {
            let row = table.entry(resource).or_default();
            row.pods += 1;
            row.meshed_pods += u32::from(is_meshed(workload.party.as_ref()));
        }
    }
    let rows = table.into_iter();
    rows.map(|(resource, row)| ResourceRow { resource, ..row })
        .collect()
}
