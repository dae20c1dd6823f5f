//! `maille maintenance`: takes a host out of its Services, and puts it back.

use std::time::Duration;

use cli_core::cluster::{Client, Cluster};
use cli_core::failure::{Exit, Failure, Outcome};
use cli_core::printer::{Printer, eprint, pluralize};
use serde::Serialize;
use tokio::time::{Instant, sleep};
use xds_api::generated::maille::v1 as api;

use crate::args::hosts::{HostName, Maintenance, MaintenanceAction};
use crate::convergence;

/// How often the traffic statistics are queried.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Three reports of a sidecar, so that the window always has its latest.
const WINDOW_SECONDS: u32 = 30;

#[derive(Serialize)]
struct MaintenanceState {
    host: String,
    maintenance: bool,
    index: u64,
}

pub(in crate::commands) async fn run(
    args: &Maintenance,
    cluster: &Cluster,
    printer: Printer,
) -> Outcome {
    let (host, reason) = match &args.action {
        MaintenanceAction::Start { host, reason } => (host, Some(reason.clone())),
        MaintenanceAction::End { host } => (host, None),
    };
    let deadline = Instant::now() + host.wait;
    let request = api::SetMaintenanceRequest {
        namespace: host.namespace.clone(),
        name: host.name.clone(),
        reason,
    };
    let call = async |mut client: Client| client.set_maintenance(request.clone()).await;
    let response = cluster
        .request("cannot change the maintenance", call)
        .await?;
    for warning in &response.warnings {
        eprint(&format!("warning: {warning}"));
    }
    let state = MaintenanceState {
        host: format!("{}/{}", host.namespace, host.name),
        maintenance: request.reason.is_some(),
        index: response.index,
    };
    let verb = if state.maintenance {
        "is in"
    } else {
        "has left"
    };
    printer.text(&state, || format!("{} {verb} maintenance\n", state.host))?;

    if host.wait.is_zero() {
        return Ok(());
    }
    convergence::until_converged(cluster, response.index, host.wait).await?;
    if state.maintenance {
        await_idle(host, cluster, deadline).await?;
        eprint("no request or connection is open");
    }
    Ok(())
}

/// Waits until a report that is newer than the clients' ACKs shows nothing open at the host.
async fn await_idle(host: &HostName, cluster: &Cluster, deadline: Instant) -> Outcome {
    let request = api::TrafficRequest {
        window_seconds: WINDOW_SECONDS,
        to: Some(api::TrafficSelector {
            namespace: host.namespace.clone(),
            kind: "Workload".to_owned(),
            name: host.name.clone(),
        }),
        ..Default::default()
    };
    eprint("waiting for its requests and connections to end");
    let acked_at = Instant::now();
    loop {
        let call = async |mut client: Client| client.traffic(request.clone()).await;
        let traffic = cluster
            .request("cannot read the host's traffic", call)
            .await?;
        let stats = traffic.rows.iter().filter_map(|row| row.stats.as_ref());
        let requests: u64 = stats.clone().map(|it| it.in_flight + it.streams_open).sum();
        let connections: u64 = stats.map(|it| it.connections_open).sum();
        let report_interval = Duration::from_secs(traffic.interval_seconds.into());
        let is_current = acked_at.elapsed() > report_interval + POLL_INTERVAL;
        if is_current && requests + connections == 0 {
            convergence::warn_unreachable(&traffic.silent_controllers);
            return Ok(());
        }
        if is_current && Instant::now() >= deadline {
            let message = format!(
                "timed out after {} s with {} and {} open",
                host.wait.as_secs_f64(),
                pluralize(requests, "request", "requests"),
                pluralize(connections, "connection", "connections")
            );
            return Err(Failure::new(Exit::Failed, message).hint(
                "the host stays in maintenance; repeat the command to wait longer, or set `closeConnections` in a TrafficPolicy",
            ));
        }
        sleep(POLL_INTERVAL).await;
    }
}
