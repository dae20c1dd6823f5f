//! The agent for an Envoy or a proxyless gRPC app. It maintains the workload's certificate and
//! relays xDS to the control plane. It handles no application traffic.
//!
//! It listens on a Unix socket, and on a loopback port for libraries that cannot use that. It
//! serves SDS itself, so that the private key never leaves the host or its user. ADS and load
//! reports are relayed to a controller over the agent's mutual TLS connection. A `copy`
//! of the relayed configuration lets a client start while no controller is reachable.
//!
//! The agent also has an xDS stream of its own, for DNS and the trust roots. That stream is
//! independent of the relayed ones, and does not show what the Envoy or gRPC app subscribes to.

mod certificate;
mod copy;
mod files;
mod loopback;
mod failover;
mod relay;
mod response;
mod replay;
mod secrets;
mod serve;
#[cfg(test)]
mod tests;
mod upstream;
mod sotw;

pub(crate) use copy::{SharedCopy, StandIn};
pub(crate) use files::CertificateFiles;
pub(crate) use loopback::LoopbackListener;
pub(crate) use relay::Relay;
pub(crate) use serve::{AgentSettings, start};
