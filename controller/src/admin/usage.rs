//! The Services that meshed clients call. A Kubernetes cluster has many others, whose faults are no
//! concern of the mesh.

use std::collections::BTreeSet;

use tracing::debug;
use xds_api::maille::v1::TrafficRequest;
use xds_api::maille::v1::traffic_request::{Dimension, Perspective};

use crate::fleet::TrafficBackend;
use controller_core::traffic::TrafficAccess;
use controller_model::kinds::route::{ParentKind, ParentRef};
use controller_model::{Mesh, Name, ObjectKey};

const WINDOW_SECONDS: u32 = 60;

/// The Services that were called, or selected by a route, within the window.
#[derive(Debug, Default)]
pub(super) struct RecentCalls {
    pub(super) called: BTreeSet<Name>,
    /// Those with a failed call.
    pub(super) failing: BTreeSet<Name>,
}

impl RecentCalls {
    /// Queries all controllers. Other checks report those that have no statistics.
    pub(super) async fn query(traffic: &dyn TrafficBackend) -> Self {
        let request = TrafficRequest {
            window_seconds: WINDOW_SECONDS,
            perspective: Perspective::Client.into(),
            group_by: vec![Dimension::Service.into()],
            ..TrafficRequest::default()
        };
        let all_namespaces = TrafficAccess::all();
        let response = traffic.traffic(request, all_namespaces).await;
        let response = response.inspect_err(|status| debug!(%status, "cannot list recent calls"));
        let mut calls = Self::default();
        for row in response.unwrap_or_default().rows {
            let Some((flow, stats)) = row.flow.zip(row.stats) else {
                continue;
            };
            for service in [&flow.service, &flow.backend].map(|port| service_of(port)) {
                if stats.total_failed() > 0 {
                    calls.failing.extend(service.clone());
                }
                calls.called.extend(service);
            }
        }
        calls
    }

    /// Returns whether an object is a route for no Gateway of the mesh and no called Service.
    pub(super) fn is_unused_route(&self, mesh: &Mesh, key: &ObjectKey) -> bool {
        let is_used = |parent: &ParentRef| {
            let target = parent.key(&key.name.namespace);
            match parent.kind {
                ParentKind::Service => self.called.contains(&target.name),
                _ => mesh.stored(&target).is_some(),
            }
        };
        key.kind().is_route() && !mesh.parents_of(key).iter().any(is_used)
    }
}

/// Parses `<namespace>/<service>:<port>`.
fn service_of(port: &str) -> Option<Name> {
    let (service, _) = port.rsplit_once(':')?;
    let (namespace, name) = service.split_once('/')?;
    Some(Name::new(namespace, name))
}
