//! Fetches everything on the page of a Service or a workload.

use cli_charts::Chart;
use cli_core::cluster::Client;
use cli_core::traffic::{self, PartyView};
use futures_util::{TryFutureExt, try_join};
use tonic::{Code, Status};
use xds_api::maille::v1::traffic_request::{Dimension, Granularity, Perspective};
use xds_api::maille::v1::{
    GetRequest, MeshEvent, Object, TrafficPoint, TrafficRequest, TrafficResponse, TrafficSelector,
    WorkloadsResponse,
};

use crate::pages::{inventory, query};
use crate::{calls, chart};

/// The kinds of route that a policy can target.
const ROUTE_KINDS: [&str; 2] = ["HTTPRoute", "GRPCRoute"];

pub(super) struct ResourceData {
    pub(super) inbound: TrafficResponse,
    pub(super) outbound: TrafficResponse,
    pub(super) inbound_timeline: Vec<TrafficPoint>,
    pub(super) outbound_timeline: Vec<TrafficPoint>,
    pub(super) changes: Vec<MeshEvent>,
    pub(super) routes: TrafficResponse,
    pub(super) decisions: TrafficResponse,
    pub(super) by_pod: TrafficResponse,
    pub(super) inventory: WorkloadsResponse,
    /// Those that may apply, and that the user may read.
    pub(super) policies: Vec<Object>,
    /// The routes that may apply, to resolve the targets of policies.
    pub(super) route_objects: Vec<Object>,
}

impl ResourceData {
    pub(super) async fn fetch(
        client: &Client,
        selector: &TrafficSelector,
        caller: Option<&TrafficSelector>,
        window_seconds: u32,
    ) -> Result<Self, Status> {
        let is_service = selector.kind == PartyView::SERVICE;
        let perspective = if is_service {
            Perspective::Client
        } else {
            Perspective::NativeClient
        };
        let inbound = |request| TrafficRequest {
            from: caller.cloned(),
            to: Some(selector.clone()),
            perspective: perspective.into(),
            ..request
        };
        let outbound = |request| TrafficRequest {
            from: Some(selector.clone()),
            perspective: Perspective::Client.into(),
            ..request
        };
        let at_server = |request| TrafficRequest {
            perspective: Perspective::Server.into(),
            ..inbound(request)
        };
        let calls = calls::calls_request(window_seconds);
        let timeline = chart::timeline_request(window_seconds);
        let routes = TrafficRequest {
            window_seconds,
            group_by: [Dimension::Route, Dimension::Operation, Dimension::Error]
                .map(i32::from)
                .into(),
            ..TrafficRequest::default()
        };
        let by_pod = TrafficRequest {
            window_seconds,
            servers: Granularity::Workload.into(),
            group_by: vec![Dimension::Error.into()],
            ..TrafficRequest::default()
        };
        let policy_kinds = Chart::crds().policy_kinds();
        let (
            inbound,
            outbound,
            inbound_timeline,
            outbound_timeline,
            routes,
            decisions,
            by_pod,
            inventory,
            policies,
            route_objects,
        ) = try_join!(
            query(client, inbound(calls.clone())),
            query(client, outbound(calls)),
            query(client, inbound(timeline.clone())),
            query(
                client,
                outbound(TrafficRequest {
                    changes_seconds: 0,
                    ..timeline
                })
            )
            .map_ok(|it| it.timeline),
            query(client, inbound(routes)),
            query(
                client,
                at_server(traffic::decisions_request(window_seconds))
            ),
            query(client, at_server(by_pod)),
            inventory(client, Some(selector.clone())),
            list(client.clone(), &policy_kinds, selector),
            list(client.clone(), &ROUTE_KINDS, selector),
        )?;
        Ok(Self {
            inbound,
            outbound: if is_service {
                TrafficResponse::default()
            } else {
                outbound
            },
            inbound_timeline: inbound_timeline.timeline,
            outbound_timeline,
            changes: inbound_timeline.changes,
            routes,
            decisions,
            by_pod,
            inventory,
            policies,
            route_objects,
        })
    }

    /// Returns whether the resource exists, or had traffic recently.
    pub(super) fn exists(&self, resource: &PartyView) -> bool {
        let is_service = |name: &String| PartyView::service(name).as_ref() == Some(resource);
        let rows = self.inbound.rows.len() + self.outbound.rows.len();
        let points = self.inbound_timeline.len() + self.outbound_timeline.len();
        self.inventory.workloads.len() + rows + points > 0
            || self.inventory.services.iter().any(is_service)
    }
}

/// Lists at least the objects that apply to a resource.
async fn list(
    mut client: Client,
    kinds: &[&str],
    resource: &TrafficSelector,
) -> Result<Vec<Object>, Status> {
    let mut objects = Vec::new();
    for &kind in kinds {
        let request = GetRequest {
            kind: kind.to_owned(),
            namespace: resource.namespace.clone(),
            related_to: Some(resource.clone()),
            consistency: xds_api::maille::v1::Consistency::Stale.into(),
            ..GetRequest::default()
        };
        match client.get(request).await {
            Ok(response) => objects.extend(response.into_inner().objects),
            Err(status)
                if matches!(
                    status.code(),
                    Code::PermissionDenied | Code::InvalidArgument
                ) => {}
            Err(status) => return Err(status),
        }
    }
    Ok(objects)
}
