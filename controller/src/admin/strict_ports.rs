//! Finds the ports that reject plaintext because of strict mTLS. Pure.

use tonic::Status;
use xds_api::maille::v1::{NamedPort, StrictPort, StrictPortsRequest, StrictPortsResponse};

use controller_model::kinds::{Action, MtlsMode};
use controller_model::{Mesh, Name};
use controller_xds::mtls_at;

/// Ports in one request. Bounds the work of a call; a client with more ports calls again.
const MAX_PORTS: usize = 1_000;

pub(super) fn find(
    mesh: &Mesh,
    request: StrictPortsRequest,
) -> Result<StrictPortsResponse, Status> {
    if request.service_ports.len() + request.workload_ports.len() > MAX_PORTS {
        return Err(Status::invalid_argument(format!(
            "the request has more than {MAX_PORTS} ports; split it into several requests"
        )));
    }
    let services = request.service_ports.into_iter().filter_map(|service| {
        Some(StrictPort {
            workload: Some(first_strict_endpoint(mesh, &service)?),
            service: Some(service),
        })
    });
    let workloads = request.workload_ports.into_iter().filter(|workload| {
        parse(workload).is_some_and(|(name, port)| is_strict(mesh, &name, port))
    });
    Ok(StrictPortsResponse {
        any_strict: any_strict(mesh),
        service_ports: services.collect(),
        workload_ports: workloads.collect(),
    })
}

fn any_strict(mesh: &Mesh) -> bool {
    let mut policies = mesh.authorization_policies().values();
    if policies.any(|it| it.object.spec.action == Action::RequireMtls) {
        return true;
    }
    mesh.settings().is_some_and(|settings| {
        let mtls = &settings.object.spec.mtls;
        let modes = mtls.overrides.iter().map(|entry| entry.mode);
        modes
            .chain(mtls.mode)
            .any(|entry| entry == MtlsMode::Strict)
    })
}

fn first_strict_endpoint(mesh: &Mesh, service: &NamedPort) -> Option<NamedPort> {
    let (name, port) = parse(service)?;
    let mut endpoints = mesh.endpoints(&name, port).into_iter();
    let strict = endpoints.find(|endpoint| is_strict(mesh, &endpoint.name, endpoint.port))?;
    Some(NamedPort {
        namespace: strict.name.namespace,
        name: strict.name.name,
        port: strict.port.into(),
    })
}

fn is_strict(mesh: &Mesh, workload: &Name, port: u16) -> bool {
    mtls_at(mesh, workload, port) == Some(MtlsMode::Strict)
}

fn parse(port: &NamedPort) -> Option<(Name, u16)> {
    let name = Name::new(port.namespace.as_str(), port.name.as_str());
    Some((name, u16::try_from(port.port).ok()?))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;
    use controller_model::Command;
    use controller_model::testing::{TestLog, instance};

    fn port(name: &str, port: u32) -> NamedPort {
        NamedPort {
            namespace: "default".to_owned(),
            name: name.to_owned(),
            port,
        }
    }

    #[test]
    fn overrides_apply_to_the_workload_port_and_not_to_the_service_port() {
        let mut log = TestLog::new();
        let register = Command::Register(instance("web-1", 1));
        log.run(register).into_result().unwrap();
        let mut check = |mtls: &str, any_strict: bool, is_strict: bool| {
            let objects = format!(
                "apiVersion: v1\nkind: Service\nmetadata: {{name: web}}\n\
                 spec: {{selector: {{app: web}}, ports: [{{port: 80, targetPort: 8080}}]}}\n---\n\
                 apiVersion: maille.dev/v1alpha1\nkind: MeshSettings\n\
                 metadata: {{name: default}}\nspec: {{mtls: {mtls}}}\n"
            );
            log.put(&objects).into_result().unwrap();
            let request = StrictPortsRequest {
                service_ports: vec![port("web", 80), port("absent", 80)],
                workload_ports: vec![port("web-1", 8080), port("absent", 8080)],
            };
            let found = find(log.state.mesh(), request).unwrap();
            let expected = Vec::from_iter(is_strict.then(|| port("web-1", 8080)));
            let endpoints = found.service_ports.into_iter();
            let endpoints: Vec<_> = endpoints.filter_map(|entry| entry.workload).collect();
            assert_eq!(found.any_strict, any_strict, "{mtls}");
            assert_eq!(endpoints, expected, "{mtls}");
            assert_eq!(found.workload_ports, expected, "{mtls}");
        };
        let except = |port: u16| {
            let open = format!("{{namespace: default, ports: [{port}], mode: Permissive}}");
            format!("{{mode: Strict, overrides: [{open}]}}")
        };
        check("{mode: Permissive}", false, false);
        let strict = "{mode: Permissive, overrides: [{namespace: default, mode: Strict}]}";
        check(strict, true, true);
        check(&except(80), true, true);
        check(&except(8080), true, false);
    }

    #[test]
    fn too_many_ports_are_rejected() {
        let request = StrictPortsRequest {
            service_ports: vec![port("web", 80); MAX_PORTS],
            workload_ports: vec![port("web-1", 80)],
        };
        let status = find(&Mesh::default(), request).unwrap_err();
        assert_eq!(status.code(), tonic::Code::InvalidArgument);
    }
}
