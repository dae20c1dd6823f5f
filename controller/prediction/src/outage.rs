//! The outage of the proxy that gets a request first. The statistics cannot show it, because that
//! proxy would have to report the failures.

use xds_api::maille::v1::WhyStep;

use crate::proxies::Proxies;
use crate::recent::RECENT;
use controller_model::{Kind, Name, ObjectKey};

/// The client's sidecar, or the gateway of an outside client.
#[derive(Clone, Debug)]
pub struct FirstProxy {
    /// A `Workload` or a Gateway.
    owner: ObjectKey,
    replicas: Vec<Name>,
}

impl FirstProxy {
    pub(crate) fn sidecar(workload: &Name) -> Self {
        Self {
            owner: ObjectKey::new(Kind::Workload, workload.clone()),
            replicas: vec![workload.clone()],
        }
    }

    pub(crate) fn gateway(gateway: &Name, replicas: Vec<Name>) -> Self {
        Self {
            owner: ObjectKey::new(Kind::Gateway, gateway.clone()),
            replicas,
        }
    }

    /// Returns a step if none of its replicas is connected to a controller.
    pub fn outage(&self, proxies: &Proxies) -> Option<WhyStep> {
        if self.replicas.iter().any(|it| proxies.is_connected(it)) {
            return None;
        }
        let text = if self.replicas.is_empty() {
            "no proxy is running, so connections fail"
        } else {
            "no proxy is connected to a controller; unless it is only partitioned, connections fail"
        };
        Some(WhyStep {
            topic: RECENT.to_owned(),
            object: self.owner.to_string(),
            text: text.to_owned(),
            ..WhyStep::default()
        })
    }
}
