//! A simulated Kubernetes cluster for real controllers: an API server, and sidecars that use the
//! control plane as real ones do but carry no traffic. A real API server would need both cores for
//! a tenth of the pods.

mod topology;
mod store;
mod objects;
mod api_server;
mod dial;
mod reports;
mod proxy;
mod fleet;
mod jobs;

pub use api_server::SimulatedApiServer;
pub use fleet::SimulatedFleet;
pub use jobs::SimulatedJobs;
pub use proxy::Observations;
pub use reports::TRAFFIC_PATH;
pub use topology::{SimulatedPod, Topology, unix_millis};
