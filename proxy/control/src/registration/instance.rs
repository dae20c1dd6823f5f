//! Builds the workload's registration message.

use crate::health::{Health, PortHealth};
use proxy_core::config::{BindAddress, Config, PortConfig, ProtocolSetting};
use std::net::{IpAddr, UdpSocket};
use xds_api::maille::v1::{self, EnvoyListeners, Instance, InstancePort, Mesh};

/// Builds the instance to register for the given addresses and port health.
pub(crate) fn build_instance(
    config: &Config,
    addresses: &[IpAddr],
    mesh: Mesh,
    health: &PortHealth,
) -> Instance {
    let workload = &config.workload;
    let ports = workload.ports.iter();
    Instance {
        namespace: workload.namespace.to_string(),
        name: workload.name.to_string(),
        addresses: addresses.iter().map(ToString::to_string).collect(),
        labels: workload.labels.clone().into_iter().collect(),
        ports: ports.map(|port| instance_port(port, health)).collect(),
        mesh: mesh.into(),
        mesh_port: config.advertise.mesh_port.into(),
        locality: workload.locality.clone(),
        redirected_ports: String::new(),
        envoy: (mesh == Mesh::Envoy).then(|| envoy_listeners(config)),
    }
}

/// Returns the addresses that Envoy should bind.
fn envoy_listeners(config: &Config) -> EnvoyListeners {
    let is_bindable = |bind: &&BindAddress| bind.required || is_local_address(bind.address.ip());
    let addresses = |binds: &[BindAddress]| {
        let bindable = binds.iter().filter(is_bindable);
        bindable.map(|bind| bind.address.to_string()).collect()
    };
    EnvoyListeners {
        mesh: addresses(&config.listen.mesh),
        outbound: addresses(&config.listen.outbound),
    }
}

/// Returns whether this host has the address. Envoy rejects a whole listener if it cannot bind one
/// address.
fn is_local_address(address: IpAddr) -> bool {
    UdpSocket::bind((address, 0)).is_ok()
}

fn instance_port(port: &PortConfig, health: &PortHealth) -> InstancePort {
    let status = health.get(&port.port);
    let health = match status.map(|status| status.health) {
        Some(Health::Healthy) => v1::Health::Healthy,
        Some(Health::Unhealthy) => v1::Health::Unhealthy,
        Some(Health::Unknown) | None => v1::Health::Unknown,
    };
    let protocol = match port.protocol {
        ProtocolSetting::Detect => v1::Protocol::Detect,
        ProtocolSetting::Http1 => v1::Protocol::Http1,
        ProtocolSetting::Http2 => v1::Protocol::Http2,
        ProtocolSetting::Grpc => v1::Protocol::Grpc,
        ProtocolSetting::Tcp => v1::Protocol::Tcp,
        ProtocolSetting::Tls => v1::Protocol::Tls,
    };
    InstancePort {
        name: port.name.clone(),
        port: port.port.into(),
        protocol: protocol.into(),
        health: health.into(),
        last_failure: status.map(|it| it.last_failure.clone()).unwrap_or_default(),
        application: port
            .application
            .map_or_else(String::new, |address| address.to_string()),
    }
}
