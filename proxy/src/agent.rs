//! What stands beside an Envoy or a gRPC program: keeps its certificate, and carries its calls to the control plane.
//!
//! One Unix socket, and a port of the loopback for libraries that cannot call that. SDS is answered here, for the private
//! key leaves neither the host nor its user; ADS and load reports are passed on to a controller over the agent's own mutual
//! TLS. Absent: traffic.

mod certificate;
mod executor;
mod files;
mod loopback;
mod failover;
mod relay;
mod response;
mod replay;
mod secrets;
mod serve;
mod socket;
#[cfg(test)]
mod tests;
mod upstream;
mod sotw;

pub use files::{CertificateFiles, CertificateFilesError};
pub use loopback::{LoopbackError, LoopbackListener};
pub use relay::Relay;
pub use serve::{AgentSettings, start};
pub use socket::{AgentSocket, SocketError};
