//! The gauges of the links. Only the leader has them, because no link runs without one.

use std::fmt;
use std::sync::Arc;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::gauge::ConstGauge;

use controller_core::consensus::LeaderConsensus;

/// The collector of `maille_controller_peering_*`.
#[derive(Debug)]
pub(super) struct PeeringGauges(pub Arc<dyn LeaderConsensus>);

type Series<'a> = (Vec<(&'a str, &'a str)>, bool);

impl Collector for PeeringGauges {
    fn encode(&self, mut encoder: DescriptorEncoder) -> fmt::Result {
        if !*self.0.leader_watch().borrow() {
            return Ok(());
        }
        let state = self.0.state().borrow().clone();
        let (mut connected, mut confirmed, mut gateways) = (Vec::new(), Vec::new(), Vec::new());
        for peered in state.mesh().peered_meshes() {
            let label = ("peering", peered.name);
            connected.push((vec![label], peered.is_connected()));
            confirmed.push((vec![label], peered.is_connected() && peered.has_confirmed()));
            for gateway in &peered.spec.gateways {
                let mut failures = peered.gateway_failures().iter();
                let is_up = failures.all(|it| it.gateway != *gateway);
                gateways.push((vec![label, ("gateway", gateway.as_str())], is_up));
            }
        }
        let help = "1 if this mesh receives the peered mesh's updates, otherwise 0";
        encode_flags(&mut encoder, "peering_connected", help, &connected)?;
        let help = "1 if the peered mesh confirms that it reaches and trusts this one, otherwise 0";
        encode_flags(&mut encoder, "peering_confirmed", help, &confirmed)?;
        let help = "0 if an address of the peered mesh's gateway fails its probes, otherwise 1";
        encode_flags(&mut encoder, "peering_gateway_up", help, &gateways)
    }
}

fn encode_flags(
    encoder: &mut DescriptorEncoder,
    name: &str,
    help: &str,
    series: &[Series<'_>],
) -> fmt::Result {
    let mut metric = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
    for (labels, value) in series {
        ConstGauge::new(i64::from(*value)).encode(metric.encode_family(labels)?)?;
    }
    Ok(())
}
