//! The steady load of the checks that disturb the control plane: through every kind of sidecar that there is, and by a gRPC program without one.

use serde_json::{Map, Value};

use crate::args::dev::{Dev, Family, Protocol};
use crate::dev::app::tally::Tally;
use crate::dev::demo::{self, DataPlane, SPLIT, WorkloadSet};
use crate::dev::mesh::{Caller, DemoMesh, LoadSpec};
use crate::dev::process::AppProcess;
use crate::failure::{Failure, Outcome};

use super::failover::{sum_tallies, summarize};

/// Enough that the rate is kept while single calls are slow.
const CONNECTIONS: u32 = 16;

/// Clients that call the API until they are stopped.
pub(super) struct SteadyLoad(Vec<(DataPlane, AppProcess)>);

impl SteadyLoad {
    /// One through each kind, each at the whole rate.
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
            // Its servers are a sidecar's and a program's.
            let client = mesh.start_grpc_client(&apps.caller, SPLIT, &load)?;
            clients.push((DataPlane::Grpc, client));
        }
        Ok(SteadyLoad(clients))
    }

    /// Waits until each has counted a call: a program that starts asks a controller first.
    pub(super) async fn await_first_call(&mut self) -> Outcome {
        for (_, app) in &mut self.0 {
            // A call without an answer is counted, too, when its time is up.
            while app.next_tally().await?.sent == 0 {}
        }
        Ok(())
    }

    /// The next counts of the calls through one kind.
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

    /// All calls, and those of each kind in short.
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
