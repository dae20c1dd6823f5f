//! Validation of registration requests, and their conversion to instances. No IO.

use tonic::Status;
use xds_api::application_ports::MAX_REDIRECTED_PORTS_LEN;
use xds_api::maille::v1 as wire;
use xds_api::spiffe::SpiffeId;

use controller_model::upgrade::HOSTS_LEVEL;
use controller_model::{EnvoyListeners, Health, Instance, InstancePort, MeshMode, Name, Protocol};

/// The length limit of a Kubernetes pod name (RFC 1123 subdomain).
const MAX_NAME_LEN: usize = 253;
/// The stored part of a health check's error. Every controller keeps it for each port.
const MAX_FAILURE_BYTES: usize = 200;

/// Validates the name and generation, and restricts the caller to its certificate's namespace.
pub(super) fn validate_request(
    caller: &SpiffeId,
    namespace: &str,
    name: &str,
    generation: u64,
) -> Result<(), Status> {
    if caller.namespace() != Some(namespace) {
        return Err(Status::permission_denied(format!(
            "{caller} may not register the workload {namespace}/{name}: its certificate is for \
             namespace {}; set `workload.namespace` to that namespace, or get a token for \
             {namespace}",
            caller.namespace().unwrap_or_default()
        )));
    }
    // The name appears in logs and in resource names.
    let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_');
    if !(1..=MAX_NAME_LEN).contains(&name.len()) || !name.bytes().all(is_valid) {
        return Err(Status::invalid_argument(format!(
            "a workload name must be 1 to {MAX_NAME_LEN} characters of a-z, A-Z, 0-9, '-', '.' and '_'; choose another `workload.name`"
        )));
    }
    if generation == 0 {
        return Err(Status::invalid_argument(
            "`generation` is 0; use a number that increases with each start of the process",
        ));
    }
    Ok(())
}

/// Requires mTLS, because clients receive the instance as registered. Without a mesh port they
/// would reject all endpoints of its services. In plaintext they would connect, unauthenticated, to
/// any address that it gives, including their own loopback.
fn validate_mesh_mode(mesh: MeshMode, mesh_port: u32) -> Result<(), Status> {
    let missing = match mesh {
        MeshMode::None => "`mesh` is missing: only workloads that support mutual TLS can register",
        MeshMode::Native | MeshMode::Envoy if mesh_port == 0 => {
            "`mesh_port` is missing: clients need it to connect to this workload"
        }
        MeshMode::Native | MeshMode::Envoy | MeshMode::Grpc => return Ok(()),
    };
    Err(Status::invalid_argument(missing))
}

/// Converts an instance, without the fields that the feature level `level` does not store.
pub(super) fn parse_instance(
    instance: wire::Instance,
    caller: &SpiffeId,
    generation: u64,
    level: u32,
) -> Result<Instance, Status> {
    let unknown =
        |field: &str, number: i32| Status::invalid_argument(format!("unknown {field}: {number}"));
    let mesh = MeshMode::try_from(instance.mesh);
    let mesh = mesh.map_err(|_| unknown("mesh mode", instance.mesh))?;
    validate_mesh_mode(mesh, instance.mesh_port)?;
    let ports = instance.ports.into_iter().map(|port| {
        Protocol::try_from(port.protocol).map_err(|_| unknown("protocol", port.protocol))?;
        Health::try_from(port.health).map_err(|_| unknown("health", port.health))?;
        Ok(InstancePort {
            name: port.name,
            port: port.port,
            protocol: port.protocol,
            health: port.health,
            app_address: port.application,
            last_failure: if level >= HOSTS_LEVEL {
                one_line(&port.last_failure)
            } else {
                String::new()
            },
            was_never_healthy: false,
        })
    });
    Ok(Instance {
        name: Name::new(instance.namespace, instance.name),
        addresses: instance.addresses,
        labels: instance.labels.into_iter().collect(),
        ports: ports.collect::<Result<_, Status>>()?,
        mesh: instance.mesh,
        mesh_port: instance.mesh_port,
        redirected_ports: Some(instance.redirected_ports)
            .filter(|ports| ports.len() <= MAX_REDIRECTED_PORTS_LEN)
            .unwrap_or_default(),
        locality: instance.locality,
        identity: caller.to_string(),
        generation,
        envoy: instance.envoy.map(|listeners| {
            Box::new(EnvoyListeners {
                mesh: listeners.mesh,
                outbound: listeners.outbound,
            })
        }),
        ..Instance::default()
    })
}

/// Bounds a host's text, and keeps its control characters from terminals.
fn one_line(text: &str) -> String {
    text[..text.floor_char_boundary(MAX_FAILURE_BYTES)].replace(char::is_control, " ")
}
