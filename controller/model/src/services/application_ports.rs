//! The port on which a workload's proxy is dialled: the mesh port, or the application's own.

use xds_api::enrolment::STEP_LABEL;
use xds_api::maille::v1::Enrolment;
use xds_api::port_set::PortSet;

use crate::kinds::MtlsPort;
use crate::{Instance, Mesh, MeshMode};

impl Instance {
    /// Returns the ports on which its proxy can accept mesh TLS besides the mesh port.
    pub fn redirected_ports(&self) -> PortSet {
        self.redirected_ports.parse().unwrap_or_default()
    }
}

impl Mesh {
    /// Returns the port that carries mTLS.
    pub fn mtls_port(&self) -> MtlsPort {
        let named = self.settings().and_then(|it| it.object.spec.mtls.port);
        named.unwrap_or(self.default_mtls_port())
    }

    /// Returns the port that carries mTLS if the settings name none.
    pub const fn default_mtls_port(&self) -> MtlsPort {
        if self.defaults_to_application_ports {
            MtlsPort::Application
        } else {
            MtlsPort::Mesh
        }
    }

    /// Returns whether clients on other hosts dial `port` itself, instead of the mesh port.
    pub fn dials_application_port(&self, server: &Instance, port: u16) -> bool {
        !server.redirected_ports.is_empty()
            && matches!(server.mesh(), MeshMode::Native | MeshMode::Envoy)
            && self.mtls_port() >= MtlsPort::PreferApplication
            && server.redirected_ports().contains(port)
    }

    /// Returns the ports that other hosts of this mesh cannot reach through the mesh port.
    pub fn closed_on_mesh_port(&self, server: &Instance) -> PortSet {
        if self.mtls_port() == MtlsPort::Application {
            server.redirected_ports()
        } else {
            PortSet::default()
        }
    }

    /// Returns whether a pod of the node mode has no policies, because it is entering or leaving
    /// the mesh. On the mesh port, such a pod's inbound traffic is not redirected. On its own
    /// ports it must be, while some peers still send plaintext.
    pub fn is_between_modes(&self, pod: &Instance) -> bool {
        let step = pod.labels.get(STEP_LABEL).filter(|_| pod.is_pod());
        let step = step.and_then(|label| Enrolment::from_label(label));
        self.mtls_port() >= MtlsPort::PreferApplication
            && step.is_some_and(|step| step != Enrolment::Enrolled)
    }
}
