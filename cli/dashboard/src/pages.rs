//! The pages. Each fetches its data on one connection, and then renders it without IO.

mod filter;
mod attention;
mod members;
mod peerings;
mod control_plane;
mod graph;
mod list;
mod why;
mod tap;
mod resource;

pub(super) use control_plane::control_plane;
pub(super) use graph::graph;
pub(super) use list::list;
pub(super) use resource::resource;
pub(super) use tap::RunningTap;
pub(super) use why::why;

use cli_core::cluster::Client;
use tonic::Status;
use xds_api::maille::v1::{
    TrafficRequest, TrafficResponse, TrafficSelector, WorkloadsRequest, WorkloadsResponse,
};

async fn query(client: &Client, request: TrafficRequest) -> Result<TrafficResponse, Status> {
    Ok(client.clone().traffic(request).await?.into_inner())
}

async fn inventory(
    client: &Client,
    selector: Option<TrafficSelector>,
) -> Result<WorkloadsResponse, Status> {
    let request = WorkloadsRequest {
        selector,
        ..WorkloadsRequest::default()
    };
    Ok(client.clone().workloads(request).await?.into_inner())
}

/// Selects a namespace, or everything if it is empty.
fn in_namespace(namespace: &str) -> Option<TrafficSelector> {
    Some(TrafficSelector {
        namespace: namespace.to_owned(),
        ..TrafficSelector::default()
    })
}
