//! The buckets and the additional labels of a workload's metrics.

use std::collections::BTreeMap;

use xds_api::maille::v1;

use super::locality;
use controller_model::kinds::StringFormat;
use controller_model::kinds::mesh_settings::metrics::metric_label;
use controller_model::{Mesh, Name};

/// Returns `None` if the proxy's defaults apply.
pub(crate) fn settings(
    mesh: &Mesh,
    workload: &Name,
    labels: &BTreeMap<String, String>,
) -> Option<v1::MetricsSettings> {
    let settings = &mesh.settings()?.object.spec.metrics;
    let mut added = BTreeMap::new();
    for key in &settings.labels {
        if let Some(value) = labels.get(key) {
            added.insert(metric_label(key), value.clone());
        }
    }
    if settings.zone
        && let Some((_, zone)) = locality(mesh, workload).split_once('/')
    {
        added.insert("zone".to_owned(), zone.to_owned());
    }
    // The proxy does not escape a label's value.
    added.retain(|_, value| !value.is_empty() && StringFormat::LabelValue.check(value).is_ok());
    let message = v1::MetricsSettings {
        bucket_millis: settings.buckets.iter().map(|it| it.as_millis()).collect(),
        labels: added,
    };
    (message != v1::MetricsSettings::default()).then_some(message)
}
