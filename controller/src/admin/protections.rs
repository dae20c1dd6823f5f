//! Summarizes the security policies of workloads. Pure.

use tonic::Status;
use xds_api::maille::v1::{ProtectionsRequest, ProtectionsResponse};

use controller_model::{Mesh, Name};
use controller_xds::protection;

/// Workloads in one request. Bounds the work of a call; a client with more workloads calls again.
const MAX_WORKLOADS: usize = 1_000;

pub(super) fn find(
    mesh: &Mesh,
    request: &ProtectionsRequest,
) -> Result<ProtectionsResponse, Status> {
    if request.workloads.len() > MAX_WORKLOADS {
        return Err(Status::invalid_argument(format!(
            "the request has more than {MAX_WORKLOADS} workloads; split it into several requests"
        )));
    }
    let names = request.workloads.iter();
    let names = names.map(|name| Name::new(request.namespace.as_str(), name.as_str()));
    Ok(ProtectionsResponse {
        workloads: names.filter_map(|name| protection(mesh, &name)).collect(),
        feature_level: mesh.level(),
    })
}
