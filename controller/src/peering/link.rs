//! The leader's side of one link: follows the other mesh's exports, and commits them.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;
use tracing::{debug, info, warn};
use xds_api::backoff::Backoff;
use xds_api::maille::v1::WatchExportsRequest;

use super::importer::Importer;
use super::probe::{self, PROBE_INTERVAL};
use super::receipt::{ProxyAcks, received_roots};
use super::{HEARTBEAT_INTERVAL, dial};
use crate::fleet::ClientsBackend;
use controller_core::consensus::{LeaderConsensus, accepted};
use controller_core::identity::{ServerTls, now};
use controller_model::peering::{
    GatewayFailure, GatewayProbes, LinkStatus, PeeredMesh, UpdateLink,
};
use controller_model::{Command, Proposal, State};

/// A stream is dead after three missed heartbeats.
const IDLE_TIMEOUT: Duration = HEARTBEAT_INTERVAL.saturating_mul(3);
/// The limit is low, because revocations wait for the link.
const RETRY_BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(2));
/// A link counts as down after this long without a stream. An election on either side is shorter.
const DOWN_AFTER: Duration = Duration::from_secs(5);
/// The shortest time between two reports of a link that stays down.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);
/// The shortest time between two writes, which bounds what another mesh can add to the log.
const WRITE_INTERVAL: Duration = Duration::from_millis(20);
/// The waiting updates that are committed together.
const MAX_BATCH: usize = 64;
/// While proxies have yet to ACK new roots, each poll queries every controller.
const ACK_POLL_INTERVAL: Duration = Duration::from_secs(2);

/// What all links need.
#[derive(Debug)]
pub(super) struct LinkContext {
    pub consensus: Arc<dyn LeaderConsensus>,
    pub clients: Arc<dyn ClientsBackend>,
    pub tls: ServerTls,
    pub author: String,
}

/// The link of one version of a Peering.
#[derive(Debug)]
pub(super) struct Link {
    pub context: Arc<LinkContext>,
    pub peering: String,
    pub changed_at: u64,
}

impl Link {
    /// Runs until it is dropped.
    pub(super) async fn run(self) {
        tokio::join!(self.follow(), self.confirm_roots(), self.probe_gateways());
    }

    async fn follow(&self) {
        let (mut last_current, mut reported) = (Instant::now(), None::<Instant>);
        let mut backoff = RETRY_BACKOFF;
        loop {
            let started = Instant::now();
            let Err(problem) = self.import(&mut last_current).await;
            if last_current > started {
                backoff.reset();
            }
            debug!(
                peering = self.peering,
                problem, "no stream from the peered mesh"
            );
            if last_current.elapsed() >= DOWN_AFTER
                && reported.is_none_or(|at| at < last_current || at.elapsed() >= REPORT_INTERVAL)
                && self.report_down(last_current, problem).await.is_ok()
            {
                reported = Some(Instant::now());
            }
            sleep(backoff.next_delay()).await;
        }
    }

    /// Follows one stream until it fails. `last_current` is when the imports were last up to date.
    async fn import(&self, last_current: &mut Instant) -> Result<Infallible, String> {
        let describe = |status: Status| dial::describe(&status);
        let state = self.read().await.map_err(describe)?;
        let peered = self.peered(&state).map_err(describe)?;
        let watch = |mut client: dial::Client| async move {
            client.watch_exports(WatchExportsRequest {}).await
        };
        let (roots, certificate) = (peered.roots(), self.context.tls.client_certificate());
        let limit = dial::call_timeout(peered.spec);
        let stream = dial::call_any(peered.spec, &roots, certificate, limit, watch).await;
        let stream = stream.map_err(|errors| errors.with_remedy())?;
        let mut stream = stream.ready_chunks(MAX_BATCH);
        let mut importer = Importer::new(state.mesh(), peered);
        let mut status = peered.status().cloned().unwrap_or_default();
        drop(state);
        loop {
            let updates = timeout(IDLE_TIMEOUT, stream.next()).await;
            let updates = updates.map_err(|_| "the other mesh has stopped responding")?;
            for update in updates.ok_or("the other mesh has closed the stream")? {
                importer.receive(update.map_err(describe)?)?;
            }
            let mut commands = importer.take_changes();
            let problem = importer.problem();
            if importer.is_current() && (!status.is_connected || status.problem != problem) {
                if !std::mem::replace(&mut status.is_connected, true) {
                    info!(peering = self.peering, "connected to the peered mesh");
                    status.since = now();
                }
                status.problem = problem;
                commands.push(UpdateLink {
                    status: Some(status.clone()),
                    ..UpdateLink::default()
                });
            }
            for command in commands {
                self.commit(command).await.map_err(describe)?;
                sleep(WRITE_INTERVAL).await;
            }
            if importer.is_current() {
                *last_current = Instant::now();
            }
        }
    }

    /// Records that the link is down, and removes the imports once they have expired.
    async fn report_down(&self, last_current: Instant, problem: String) -> Result<(), Status> {
        let state = self.read().await?;
        let peered = self.peered(&state)?;
        let before = peered.status().filter(|status| !status.is_connected);
        let silence = last_current.elapsed().as_secs().cast_signed();
        let status = LinkStatus {
            is_connected: false,
            since: before.map_or(now() - silence, |before| before.since),
            problem,
        };
        let limit = peered
            .spec
            .expire_after
            .map(|it| it.get().as_secs().cast_signed());
        let has_expired = limit.is_some_and(|limit| now() - status.since >= limit);
        let imports = state
            .mesh()
            .imports_of(&self.peering)
            .filter(|_| has_expired);
        let removed: Vec<_> = imports.map(|(name, _)| name.clone()).collect();
        if before == Some(&status) && removed.is_empty() {
            return Ok(());
        }
        let (problem, expired_imports) = (&status.problem, removed.len());
        warn!(
            peering = self.peering,
            problem, expired_imports, "the link to the peered mesh is down"
        );
        let command = UpdateLink {
            status: Some(status),
            removed,
            ..UpdateLink::default()
        };
        self.commit(command).await
    }

    /// Records which of the other mesh's gateways are unreachable.
    async fn probe_gateways(&self) {
        let mut previous = Vec::new();
        loop {
            let (result, ()) = tokio::join!(self.probe_once(&mut previous), sleep(PROBE_INTERVAL));
            if let Err(status) = result {
                debug!(peering = self.peering, %status, "cannot record the gateways' status");
            }
        }
    }

    async fn probe_once(&self, previous: &mut Vec<GatewayFailure>) -> Result<(), Status> {
        let state = self.context.consensus.state().borrow().clone();
        let (peered, certificate) = (self.peered(&state)?, self.context.tls.client_certificate());
        let connector = dial::connector(&peered.spec.trust_domain, &peered.roots(), certificate);
        let latest = probe::probe_all(peered.spec, &connector).await;
        let failures = probe::confirmed(&latest, previous, peered.gateway_failures());
        *previous = latest;
        if failures == peered.gateway_failures() {
            return Ok(());
        }
        let peering = &self.peering;
        if failures.is_empty() {
            info!(peering, "all gateways of the peered mesh are reachable");
        }
        for GatewayFailure {
            address, problem, ..
        } in &failures
        {
            warn!(
                peering,
                address, problem, "a gateway of the peered mesh is unreachable"
            );
        }
        let command = UpdateLink {
            probes: Some(GatewayProbes { failures }),
            ..UpdateLink::default()
        };
        self.commit(command).await
    }

    /// Records when all proxies trust the other mesh's roots, for which its rotation waits.
    async fn confirm_roots(&self) {
        let mut arrival = (0, 0);
        loop {
            sleep(ACK_POLL_INTERVAL).await;
            if let Err(status) = self.confirm_roots_once(&mut arrival).await {
                debug!(peering = self.peering, %status, "cannot confirm the peered mesh's roots");
            }
        }
    }

    /// `arrival` is the mesh index of the roots, and the Unix time at which this leader saw them.
    /// Later certificates do not count, or a steady turnover of hosts would block every rotation.
    async fn confirm_roots_once(&self, arrival: &mut (u64, i64)) -> Result<(), Status> {
        let state = self.context.consensus.state().borrow().clone();
        let link = self.peered(&state)?.link;
        let Some(link) = link.filter(|link| received_roots(link) != link.acked_roots) else {
            return Ok(());
        };
        if arrival.0 != link.roots_changed_at {
            *arrival = (link.roots_changed_at, now());
        }
        let listed = self.context.clients.proxies().await?;
        let acks = ProxyAcks::new(&state, &listed.proxies, arrival.0, arrival.1);
        let acked_roots = acks.confirmable_roots(link);
        if !listed.silent_controllers.is_empty() || acked_roots.is_empty() {
            return Ok(());
        }
        let command = UpdateLink {
            acked_roots,
            ..UpdateLink::default()
        };
        self.commit(command).await
    }

    async fn read(&self) -> Result<Arc<State>, Status> {
        Ok(self.context.consensus.read().await?)
    }

    fn peered<'a>(&self, state: &'a State) -> Result<PeeredMesh<'a>, Status> {
        let peered = state.mesh().peered_mesh(&self.peering);
        let peered = peered.filter(|peered| peered.changed_at == self.changed_at);
        peered.ok_or_else(|| Status::aborted("the Peering has changed"))
    }

    async fn commit(&self, command: UpdateLink) -> Result<(), Status> {
        let proposal = Proposal {
            author: self.context.author.clone(),
            client: String::new(),
            sequence: 0,
            time_millis: 0,
            command: Command::UpdateLink(UpdateLink {
                peering: self.peering.clone(),
                expected: self.changed_at,
                ..command
            }),
        };
        let applied = self.context.consensus.propose_as_leader(proposal).await?;
        accepted(applied).map(drop)
    }
}
