//! Background load for the checks that disrupt the control plane, through every kind of sidecar and
//! from a proxyless gRPC app.

use serde_json::{Map, Value};

use crate::args::dev::{Dev, Family, Protocol};
use crate::dev::app::tally::Tally;
use crate::dev::demo::{self, DataPlane, SPLIT, WorkloadSet};
use crate::dev::mesh::{Caller, DemoMesh, LoadSpec};
use crate::dev::process::AppProcess;
use crate::failure::{Failure, Outcome};

use super::failover::{sum_tallies, summarize};

/// Enough to sustain the rate while individual calls are slow.
const CONNECTIONS: u32 = 16;

/// Clients that call the API until they are stopped.
pub(super) struct SteadyLoad(Vec<(DataPlane, AppProcess)>);

impl SteadyLoad {
    /// Starts one client of each kind, each at the full rate.
    pub(super) fn start(args: &Dev, mesh: &mut DemoMesh) -> Outcome<SteadyLoad> {
        let sets = mesh.sets;
        let start_client = |set: &WorkloadSet| {
            let target = mesh.target(&set.web, demo::API, Family::V4);
            let load = LoadSpec {
                connections: CONNECTIONS,
                ..LoadSpec::steady(Protocol::Http1, target, args.rate)
            };
            Ok((
                set.kind,
                mesh.start_client(Caller::Workload(set.web), &load)?,
            ))
        };
        let mut clients = sets.iter().map(start_client).collect::<Outcome<Vec<_>>>()?;
        if let Some(apps) = demo::proxyless_apps(sets) {
            let load = LoadSpec {
                connections: CONNECTIONS,
                ..LoadSpec::steady(Protocol::Grpc, "", args.rate)
            };
            // This service has one backend with a sidecar and one proxyless backend.
            let client = mesh.start_grpc_client(&apps.caller, SPLIT, &load)?;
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
            detail.insert(kind.name().to_owned(), summarize(&tally));
            tallies.push(tally);
        }
        let sum = sum_tallies(&tallies.iter().collect::<Vec<_>>());
        Ok((sum, Value::Object(detail)))
    }
}
