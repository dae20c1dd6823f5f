//! The RPC behind `maille maintenance`.

use tonic::Status;
use xds_api::maille::v1 as api;

use crate::admin::Principal;
use controller_core::consensus::{Consensus, accepted};
use controller_model::command::SetMaintenance;
use controller_model::upgrade::HOSTS_LEVEL;
use controller_model::{Command, Health, Mesh, Name};

/// Begins or ends a host's maintenance.
pub(in crate::admin) async fn set(
    consensus: &dyn Consensus,
    principal: &Principal,
    request: api::SetMaintenanceRequest,
) -> Result<api::SetMaintenanceResponse, Status> {
    let before = consensus.read().await?;
    if before.mesh().level() < HOSTS_LEVEL {
        return Err(Status::failed_precondition(format!(
            "maintenance needs feature level {HOSTS_LEVEL}: {}",
            before.upgrade_remedy()
        )));
    }
    let name = Name::new(request.namespace, request.name);
    let warnings = match request.reason {
        Some(_) => last_endpoint_warnings(before.mesh(), &name),
        None => Vec::new(),
    };
    let command = Command::SetMaintenance(SetMaintenance {
        name,
        reason: request.reason,
    });
    let proposal = principal.proposal((String::new(), 0), command);
    let index = accepted(consensus.propose(proposal).await?)?.index;
    Ok(api::SetMaintenanceResponse { index, warnings })
}

/// Names the Services that have a port whose only healthy endpoint is this host.
fn last_endpoint_warnings(mesh: &Mesh, host: &Name) -> Vec<String> {
    let mut warnings = Vec::new();
    for service in mesh.services_of(host) {
        let mut ports = mesh.service(&service).into_iter().flat_map(|it| &it.ports);
        let is_last = ports.any(|port| {
            let mut healthy = mesh.endpoints(&service, port.port);
            healthy.retain(|endpoint| endpoint.health == Health::Healthy);
            matches!(&healthy[..], [only] if only.name == *host)
        });
        if is_last {
            warnings.push(format!(
                "{host} is the last healthy endpoint of Service {service}, whose calls now fail"
            ));
        }
    }
    warnings
}
