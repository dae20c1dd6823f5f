//! The Services that meshed clients call. A Kubernetes cluster has many others, whose faults are no
//! concern of the mesh.

use std::collections::{BTreeMap, BTreeSet};

use tracing::debug;
use xds_api::maille::v1::traffic_request::{Dimension, Perspective};
use xds_api::maille::v1::{Flow, TrafficRequest, TrafficStats};

use crate::fleet::TrafficBackend;
use controller_core::traffic::TrafficAccess;
use controller_model::kinds::route::{ParentKind, ParentRef};
use controller_model::{Mesh, Name, ObjectKey};

/// Long enough to see the calls of a quiet Service.
pub(super) const LONG_WINDOW_SECONDS: u32 = 60;
/// The shortest window, in which earlier successes do not hide an outage.
pub(super) const SHORT_WINDOW_SECONDS: u32 = 10;

/// The Services that were called, or selected by a route, within a window.
#[derive(Debug, Default)]
pub(super) struct RecentCalls {
    called: BTreeSet<Name>,
    /// By the Service port that a route selected, or else by the one that was called.
    pub(super) results: BTreeMap<(Name, u16), CallResults>,
}

/// How the requests and connections to one Service port ended.
#[derive(Debug, Default)]
pub(super) struct CallResults {
    pub(super) succeeded: u64,
    pub(super) denied: u64,
    /// The streams and connections that are open, and so have no result yet.
    pub(super) open: u64,
    /// The failures, by their `Flow.error`.
    pub(super) errors: BTreeMap<String, u64>,
}

impl CallResults {
    pub(super) fn failed(&self) -> u64 {
        self.errors.values().copied().fold(0, u64::saturating_add)
    }
}

impl RecentCalls {
    /// Queries all controllers. Other checks report those that have no statistics.
    pub(super) async fn query(traffic: &dyn TrafficBackend, window_seconds: u32) -> Self {
        let request = TrafficRequest {
            window_seconds,
            perspective: Perspective::Client.into(),
            group_by: vec![Dimension::Service.into(), Dimension::Error.into()],
            ..TrafficRequest::default()
        };
        let all_namespaces = TrafficAccess::all();
        let response = traffic.traffic(request, all_namespaces).await;
        let response = response.inspect_err(|status| debug!(%status, "cannot list recent calls"));
        let mut calls = Self::default();
        for row in response.unwrap_or_default().rows {
            if let Some((flow, stats)) = row.flow.zip(row.stats) {
                calls.add(flow, &stats);
            }
        }
        calls
    }

    pub(super) fn add(&mut self, flow: Flow, stats: &TrafficStats) {
        let service = service_port(&flow.service);
        self.called.extend(service.clone().map(|(name, _)| name));
        let Some(target) = service_port(&flow.backend).or(service) else {
            return;
        };
        self.called.insert(target.0.clone());
        let results = self.results.entry(target).or_default();
        let failed = stats.total_failed();
        let denied = stats.total_denied();
        let open = stats.streams_open.saturating_add(stats.connections_open);
        let completed = stats.total().saturating_sub(failed.saturating_add(denied));
        results.succeeded = results.succeeded.saturating_add(completed);
        results.open = results.open.saturating_add(open);
        results.denied = results.denied.saturating_add(denied);
        if failed > 0 {
            let count = results.errors.entry(flow.error).or_default();
            *count = count.saturating_add(failed);
        }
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
fn service_port(label: &str) -> Option<(Name, u16)> {
    let (service, port) = label.rsplit_once(':')?;
    let (namespace, name) = service.split_once('/')?;
    Some((Name::new(namespace, name), port.parse().ok()?))
}
