//! Gauges of each workload's control plane status, for alerting. Computed at each scrape.

use super::pages::{AdminWorkload, AdminWorkloads};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use prometheus_client::metrics::MetricType;
use std::fmt;

/// A gauge's name, help text and value function.
type Gauge = (&'static str, &'static str, fn(&AdminWorkload) -> i64);

const GAUGES: [Gauge; 4] = [
    (
        "certificate_expiration_timestamp_seconds",
        "Expiry time of the current certificate, in seconds since the Unix epoch; 0 if there is no certificate yet",
        |workload| {
            let current = workload.identity.current();
            current.map_or(0, |current| current.not_after)
        },
    ),
    (
        "control_plane_connected",
        "Whether an xDS stream to a controller is open (1) or not (0)",
        |workload| workload.xds.status().borrow().controller.is_some().into(),
    ),
    (
        "control_plane_last_contact_timestamp_seconds",
        "Time of the last contact with a controller that was not partitioned, in seconds since the Unix epoch; 0 if there was none since startup",
        |workload| workload.xds.last_response_at(),
    ),
    // The alerts and the dashboard of 0.5.0 read this name. Remove it in 0.7.0.
    (
        "control_plane_heard_timestamp_seconds",
        "The older name of maille_control_plane_last_contact_timestamp_seconds",
        |workload| workload.xds.last_response_at(),
    ),
];

impl Collector for AdminWorkloads {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), fmt::Error> {
        for (name, help, value) in GAUGES {
            let mut gauge = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
            match self {
                Self::Single(workload) => gauge.encode_gauge(&value(workload))?,
                Self::Multiple(workloads) => {
                    for (name, workload) in workloads {
                        let labels = [("workload", name.as_str())];
                        gauge
                            .encode_family(&labels)?
                            .encode_gauge(&value(workload))?;
                    }
                }
            }
        }
        Ok(())
    }
}
