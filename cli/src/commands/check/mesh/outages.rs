//! The checks of the Gateways and Services that should work, and do not.

use cli_core::cluster::{Client, Cluster};
use tonic::Status;
use xds_api::generated::maille::v1 as api;

use crate::commands::check::finding::list_first;
use crate::commands::check::{CheckId, Finding};

type Outages = Result<api::UnhealthyServicesResponse, Status>;

pub(super) async fn query(cluster: &Cluster, namespace: Option<&str>) -> Outages {
    let request = api::UnhealthyServicesRequest {
        namespace: namespace.unwrap_or_default().to_owned(),
    };
    let call = async |mut client: Client| client.unhealthy_services(request.clone()).await;
    cluster.call(call).await.map(tonic::Response::into_inner)
}

/// Omits the outages of workloads, which `proxies-connected` reports.
pub(super) fn findings(outages: &Outages) -> [Finding; 2] {
    let response = match outages {
        Ok(response) => response,
        Err(status) => {
            let checks = [CheckId::GatewaysRun, CheckId::ServicesHealthy];
            return checks.map(|id| Finding::from_status(id, status));
        }
    };
    let describe = |kind: &str| {
        let outages = response.outages.iter().filter(|outage| outage.kind == kind);
        Vec::from_iter(outages.map(|it| format!("{}/{} ({})", it.namespace, it.name, it.cause)))
    };
    let gateways = Finding::from_offenders(
        CheckId::GatewaysRun,
        &describe("Gateway"),
        "every Gateway has a ready proxy",
        "its clients cannot connect; start its proxy or read its log, or inspect its pods",
    );
    let count = usize::try_from(response.count).unwrap_or(usize::MAX);
    let services = Finding::new(
        CheckId::ServicesHealthy,
        count == 0,
        "every Service port in use has a healthy endpoint".to_owned(),
        format!(
            "{}: calls fail; see the endpoints with `maille get service NAME -n NAMESPACE -o \
             yaml`, and the errors with `maille routes -n NAMESPACE`",
            list_first(&describe("Service"), count)
        ),
    );
    // An application that is down is no fault of the mesh, and any client can cause errors.
    [gateways, services.or_warning()]
}
