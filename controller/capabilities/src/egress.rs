//! Detection of external services whose traffic cannot leave, or leaves in another way than meant.

use std::net::IpAddr;

use ipnet::IpNet;

use super::gateways::name_of;
use controller_model::policies::egress::service_name;
use controller_model::{AnyObject, Mesh, MeshMode};

/// Returns the field path and a warning if another service has one of the object's hosts and
/// ports. Only one of them takes effect, with its routes and its TLS policy.
pub(super) fn duplicate_host(mesh: &Mesh, object: &AnyObject) -> Option<(String, String)> {
    let AnyObject::ExternalService(service) = object else {
        return None;
    };
    let (name, spec) = (name_of(object), &service.spec);
    let mut others = mesh.external_targets(&name.namespace).into_iter();
    others.find_map(|other| {
        let port = other.port.port;
        let is_rival = *other.name != name && spec.ports.iter().any(|it| it.port == port);
        // A namespace may override a shared service on purpose, but not drop its TLS or gateway.
        let skips_gateway = other.gateway().is_some() && other.gateway() != spec.gateway(&name);
        let matters = other.name.namespace == name.namespace || skips_gateway || {
            let own = mesh.external_target(&service_name(&name), port);
            mesh.tls_policy(other).is_some() && own.is_some_and(|it| mesh.tls_policy(it).is_none())
        };
        let mut hosts = spec.hosts.iter();
        let is_shared = |host: &String| {
            other.spec.hosts.contains(host) || (skips_gateway && other.spec.covers(host))
        };
        let host = hosts.find(|host| is_rival && matters && is_shared(host))?;
        let text = format!(
            "ExternalService {} also lists {host}:{port}, and the routes, TLS policy and gateway of only one apply; list it once",
            other.name
        );
        Some(("spec.hosts".to_owned(), text))
    })
}

/// Returns the field path and a warning if a listed network contains a meshed workload. Without a
/// controller, a sidecar cannot tell that from an external server.
pub(super) fn meshed_network(mesh: &Mesh, object: &AnyObject) -> Option<(String, String)> {
    let AnyObject::ExternalService(service) = object else {
        return None;
    };
    let mut networks = service.spec.networks.iter().enumerate();
    networks.find_map(|(index, text)| {
        let network: IpNet = text.parse().ok()?;
        let contains = |text: &String| text.parse().is_ok_and(|ip: IpAddr| network.contains(&ip));
        let mut instances = mesh.instances().values().map(|entry| &entry.instance);
        let inside = instances
            .find(|it| it.mesh() != MeshMode::None && it.addresses.iter().any(contains))?;
        let text = format!(
            "{network} contains the meshed workload {}, so connections to it may lose mTLS while no controller is reachable; list a narrower network",
            inside.name
        );
        Some((format!("spec.networks[{index}]"), text))
    })
}

/// Returns the field path and a warning if a service's gateway serves none of its clients.
pub(super) fn unusable_gateway(mesh: &Mesh, object: &AnyObject) -> Option<(String, String)> {
    let AnyObject::ExternalService(service) = object else {
        return None;
    };
    let name = name_of(object);
    let gateway = service.spec.gateway(&name)?;
    let problem = match mesh.egress_admission(&gateway, &name) {
        Ok(admitted) if !admitted.is_empty() => return None,
        Ok(_) => format!(
            "Gateway {gateway} admits none of its clients; add their namespace to the egress listener's `allowedRoutes`"
        ),
        Err(problem) => problem,
    };
    let text = format!("all traffic to the service fails, because {problem}");
    Some(("spec.gateway".to_owned(), text))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use controller_model::Command;
    use controller_model::testing::{TestLog, instance};

    #[test]
    fn a_host_that_is_listed_twice_on_one_port_is_reported() {
        let manifest = |name: &str, port: u16| {
            format!(
                "apiVersion: maille.dev/v1alpha1\nkind: ExternalService\nmetadata: {{name: {name}}}\nspec: {{hosts: [pay.test], ports: [{{port: {port}, appProtocol: http}}]}}\n"
            )
        };
        let mut log = TestLog::new();
        log.put(&manifest("payments", 80)).into_result().unwrap();
        for (name, port, is_reported) in [
            ("all", 80, true),
            ("all", 81, false),
            ("payments", 80, false),
        ] {
            let parsed =
                controller_model::manifest::read([("e.yaml", manifest(name, port).as_str())]);
            let found = duplicate_host(log.state.mesh(), &parsed.objects[0].object);
            assert_eq!(found.is_some(), is_reported, "{name}, {port}");
        }
    }

    #[test]
    fn only_a_network_with_a_meshed_workload_is_reported() {
        for (network, mode, is_reported) in [
            ("10.0.0.0/8", MeshMode::Native, true),
            ("10.0.0.0/8", MeshMode::None, false),
            ("10.1.0.0/16", MeshMode::Native, false),
        ] {
            let (mut log, mut workload) = (TestLog::new(), instance("web-1", 1));
            workload.set_mesh(mode);
            log.run(Command::Register(workload)).into_result().unwrap();
            let text = format!(
                "apiVersion: maille.dev/v1alpha1\nkind: ExternalService\nmetadata: {{name: db}}\nspec: {{networks: [{network}], ports: [{{port: 5432, appProtocol: tcp}}]}}\n"
            );
            let parsed = controller_model::manifest::read([("db.yaml", text.as_str())]);
            let found = meshed_network(log.state.mesh(), &parsed.objects[0].object);
            assert_eq!(found.is_some(), is_reported, "{network}, {mode:?}");
        }
    }
}
