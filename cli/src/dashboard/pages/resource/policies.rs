//! The policies that apply to a Service or a workload.

use maud::{Markup, html};
use serde_json::Value;
use xds_api::maille::v1::WorkloadSummary;

use super::data::ResourceData;
use crate::dashboard::widgets;
use crate::json::ValueExt;
use crate::traffic::PartyView;

pub(super) fn table(resource: &PartyView, data: &ResourceData) -> Markup {
    let rows = data.policies.iter().filter_map(|object| {
        let mut policy: Value = serde_json::from_str(&object.json).ok()?;
        let spec = Some(policy["spec"].take()).filter(|it| applies(it, resource, &data.inventory.workloads))?;
        let yaml = serde_saphyr::to_string(&spec).ok()?;
        Some(html! {
            td { details data-key=(format!("{} {}", object.kind, object.name)) { summary { (object.name) } pre { (yaml) } } }
            td .muted { (object.kind) }
        })
    });
    let rows: Vec<Markup> = rows.collect();
    widgets::table(
        "Policies",
        ["Name", "Kind"],
        rows.into_iter(),
        "No policy selects this. The mesh's defaults apply.",
    )
}

/// Returns whether a policy selects the resource or any of its workloads.
fn applies(spec: &Value, resource: &PartyView, workloads: &[WorkloadSummary]) -> bool {
    if spec["targetRef"]["kind"] == "ExternalService" {
        return false;
    }
    if let Some(service) = spec["targetRef"]["name"].as_str() {
        let is_endpoint = |it: &WorkloadSummary| it.services.iter().any(|name| name == service);
        return (resource.kind == PartyView::SERVICE && resource.name == service)
            || workloads.iter().any(is_endpoint);
    }
    let Some(labels) = spec["selector"]["matchLabels"].as_object() else {
        return true;
    };
    workloads.iter().any(|workload| {
        labels.iter().all(|(key, value)| {
            workload
                .labels
                .get(key)
                .is_some_and(|it| it == value.text())
        })
    })
}
