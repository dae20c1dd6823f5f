//! Background load for the checks that disrupt the control plane, through every kind of sidecar and
//! from a proxyless gRPC app.

use cli_core::failure::{Failure, Outcome};
use serde_json::{Map, Value};

use crate::app::tally::Tally;
use crate::args::{Dev, Protocol};
use crate::demo::{self, DataPlane, SPLIT};
use crate::load::LoadSpec;
use crate::mesh::DemoMesh;
use crate::process::AppProcess;

/// Enough to sustain the rate while individual calls are slow.
const CONNECTIONS: u32 = 16;

/// Clients that call the API until they are stopped.
pub(super) struct SteadyLoad(Vec<(DataPlane, AppProcess)>);

impl SteadyLoad {
    /// Starts one client of each kind, each at the full rate.
    pub(super) fn start(args: &Dev, mesh: &mut DemoMesh) -> Outcome<SteadyLoad> {
        let load = |protocol| LoadSpec::steady(protocol, args.rate).connections(CONNECTIONS);
        let mut clients = Vec::new();
        for set in mesh.sets {
            let client = mesh.start_load(&set.web, demo::API, &load(Protocol::Http1))?;
            clients.push((set.kind, client));
        }
        if let Some(apps) = demo::proxyless_apps(mesh.sets) {
            // This service has one backend with a sidecar and one proxyless backend.
            let client = mesh.start_load(&apps.caller, SPLIT, &load(Protocol::Grpc))?;
            clients.push((DataPlane::Grpc, client));
        }
        Ok(SteadyLoad(clients))
    }

    /// Waits until each client has counted a call. A proxyless app first queries a controller.
    pub(super) async fn await_first_call(&mut self) -> Outcome {
        for (_, app) in &mut self.0 {
            // A call without a response is also counted, when it times out.
            while app.next_tally().await?.sent == 0 {}
        }
        Ok(())
    }

    /// Waits for the next tally of the client of one kind.
    pub(super) async fn next_tally(&mut self, kind: DataPlane) -> Outcome<Tally> {
        match self
            .0
            .iter_mut()
            .find(|(client_kind, _)| *client_kind == kind)
        {
            Some((_, app)) => app.next_tally().await,
            None => Err(Failure::failed(format!(
                "no client of type {} is running",
                kind.name()
            ))),
        }
    }

    /// Stops the clients. Returns the total and a summary per kind.
    pub(super) async fn stop(self) -> Outcome<(Tally, Value)> {
        let (mut tallies, mut detail) = (Vec::new(), Map::new());
        for (kind, app) in self.0 {
            let tally = app.stop().await?;
            detail.insert(kind.name().to_owned(), tally.summary());
            tallies.push(tally);
        }
        Ok((Tally::sum(&tallies), Value::Object(detail)))
    }
}
