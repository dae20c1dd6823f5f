//! Brings one pod to its assigned step, and keeps it there. Each pass starts from the stored state,
//! so that a daemon continues wherever another has stopped. `decision` chooses what it does.

use super::cgroups::Cgroups;
use super::decision::{
    self, Action, Convergence, Observation, PodNetwork, ProxyAction, RulesChange,
};
use super::launch::{self, StartingProxy};
use super::layout::{self, DaemonId, PodDirectory, PodState, ProxyRecord};
use super::oom_kills::OomKills;
use super::process::ProcessId;
use super::ruleset_version::RulesetVersion;
use super::sandbox::{self, PodProcesses, Sandbox};
use super::sockets::TcpSocket;
use super::{FAILURE_PREFIX, READY_LINE};
use super::{plaintext, rules};
use anyhow::{Context, bail};
use futures_util::future::OptionFuture;
use rustix::process::Signal;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{Semaphore, watch};
use tokio::time::{sleep, timeout};
use tracing::{info, warn};
use xds_api::backoff::Backoff;
use xds_api::maille::v1::{Enrolment, NodeAssignment, NodePod, NodePodStatus, NodeProxySettings};

/// The interval between passes while nothing happens.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The first interval between searches for a sandbox. A new pod's startup waits for it.
const SEARCH_INTERVAL: Duration = Duration::from_millis(40);
/// A proxy that takes longer to start is reported.
const SLOW_START: Duration = Duration::from_secs(10);
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(10));
/// A proxy that has run for this long is restarted at once.
const STABLE_AFTER: Duration = Duration::from_secs(10);
/// How long verified rules are trusted. Their version misses a deleted route, and an edit of the
/// same size with iptables-legacy.
const VERIFY_INTERVAL: Duration = Duration::from_secs(300);

/// What the tasks of all pods share.
#[derive(Debug)]
pub(super) struct NodeContext {
    pub(super) id: DaemonId,
    pub(super) drain_timeout: Duration,
    pub(super) cgroups: Cgroups,
    pub(super) processes: PodProcesses,
    /// Limits the programs that start at once, as they all do after an upgrade.
    pub(super) starts: Semaphore,
    pub(super) report: watch::Sender<xds_api::maille::v1::NodeReport>,
}

impl NodeContext {
    /// Returns whether this daemon takes the pods whose proxy is not its own.
    pub(super) fn is_newest(&self) -> bool {
        layout::newest_daemon().is_none_or(|newest| newest == self.id)
    }
}

/// The proxy that a pod needs, and where it runs.
struct ProxyTarget<'a> {
    sandbox: &'a Sandbox,
    settings: &'a NodeProxySettings,
    configuration: String,
}

impl ProxyTarget<'_> {
    fn network(&self, directory: &PodDirectory) -> std::io::Result<PodNetwork<'_>> {
        let uid = self.sandbox.node_uid(self.settings.uid)?;
        Ok(PodNetwork::Configured {
            netns: self.sandbox.inode,
            uid: uid.unwrap_or_else(|| directory.load().uid),
            redirection: &self.settings.redirection,
            configuration: &self.configuration,
        })
    }
}

/// The task of one pod.
pub(super) struct PodTask {
    context: Arc<NodeContext>,
    uid: String,
    directory: PodDirectory,
    sandbox: Option<Sandbox>,
    /// When the pod last had a process, or else when this task started.
    seen_at: Instant,
    /// The version of this sandbox's firewall in which this task last found the stored rules.
    verified: Option<(RulesetVersion, Instant)>,
    starting: Option<StartingProxy>,
    /// The proxy that this task has seen ready, and since when.
    running: Option<(ProcessId, Instant)>,
    oom_kills: OomKills,
    status: NodePodStatus,
    backoff: Backoff,
}

impl PodTask {
    pub(super) fn new(context: Arc<NodeContext>, uid: String) -> Self {
        Self {
            oom_kills: OomKills::after(context.cgroups.oom_kills(&uid)),
            context,
            directory: PodDirectory::new(&uid),
            uid,
            sandbox: None,
            seen_at: Instant::now(),
            verified: None,
            starting: None,
            running: None,
            status: NodePodStatus {
                supports_application_ports: true,
                ..NodePodStatus::default()
            },
            backoff: BACKOFF,
        }
    }

    /// Runs until the pod is no longer assigned.
    pub(super) async fn run(mut self, mut assignments: watch::Receiver<Arc<NodeAssignment>>) {
        loop {
            let assignment = assignments.borrow_and_update().clone();
            let Some(pod) = assignment.pods.get(&self.uid) else {
                return self.publish(false);
            };
            let proxy = self.directory.load().proxy;
            let is_mine = proxy.is_some_and(|it| it.daemon == self.context.id);
            let is_responsible = is_mine || self.context.is_newest();
            let mut result = Ok(());
            if is_responsible {
                result = self.reconcile(pod, &assignment.roots).await;
                self.follow_oom_kills(pod);
            } else {
                (self.starting, self.running, self.sandbox) = (None, None, None);
            }
            self.publish(is_responsible);
            if result.is_ok() {
                result = self.wait(&mut assignments).await;
            }
            if let Err(error) = result {
                self.set_error(format!("{error:#}"));
                self.publish(is_responsible);
                sleep(self.backoff.next_delay()).await;
            }
        }
    }

    fn publish(&self, is_responsible: bool) {
        let status = is_responsible.then_some(&self.status);
        self.context.report.send_if_modified(|report| {
            let previous = match status {
                Some(status) => report.pods.insert(self.uid.clone(), status.clone()),
                None => report.pods.remove(&self.uid),
            };
            previous.as_ref() != status
        });
    }

    fn follow_oom_kills(&mut self, pod: &NodePod) {
        let count = self.context.cgroups.oom_kills(&self.uid);
        let limit = pod.settings.as_ref().map_or(0, |it| it.memory_limit_bytes);
        if let Some(kill) = self.oom_kills.observe(count, limit, jiff::Timestamp::now()) {
            warn!("{kill}");
        }
        self.oom_kills
            .report()
            .clone_into(&mut self.status.oom_kill);
    }

    fn set_error(&mut self, error: String) {
        if error != self.status.error {
            warn!(error, "cannot mesh the pod yet");
            self.status.error = error;
        }
    }

    fn set_reached(&mut self, step: Enrolment) {
        if self.status.reached.replace(step.into()) != Some(step.into()) {
            info!(
                step = step.label(),
                "the pod has reached a step of its enrolment"
            );
        }
        self.status.error.clear();
    }

    /// Waits for a reason for another pass. Fails if a proxy exits soon after its start.
    async fn wait(
        &mut self,
        assignments: &mut watch::Receiver<Arc<NodeAssignment>>,
    ) -> anyhow::Result<()> {
        let delay = match &self.sandbox {
            Some(sandbox) if sandbox.is_occupied() => POLL_INTERVAL,
            _ => (self.seen_at.elapsed() / 50).clamp(SEARCH_INTERVAL, POLL_INTERVAL),
        };
        let report = OptionFuture::from(self.starting.as_mut().map(StartingProxy::report));
        let exit = OptionFuture::from(self.running.map(|(process, _)| process.exited()));
        tokio::select! {
            () = sleep(delay) => Ok(()),
            Ok(()) = assignments.changed() => Ok(()),
            Some(line) = report => self.on_report(line),
            Some(()) = exit => self.on_exit(),
        }
    }

    fn on_exit(&mut self) -> anyhow::Result<()> {
        let lifetime = self.running.take().map(|(_, since)| since.elapsed());
        if self.is_current_proxy_gone() {
            if lifetime.is_some_and(|it| it < STABLE_AFTER) {
                bail!("the proxy has exited; see the node daemon's log");
            }
            warn!("the proxy has exited unexpectedly; restarting it");
        }
        self.backoff.reset();
        Ok(())
    }

    /// Returns false if the proxy that exited had been replaced, or told to leave.
    fn is_current_proxy_gone(&self) -> bool {
        let proxy = self.directory.load().proxy;
        proxy.is_some_and(|it| !it.configuration.is_empty() && !it.process.is_running())
    }

    fn on_report(&mut self, line: Option<String>) -> anyhow::Result<()> {
        let Some(line) = line else {
            self.starting = None;
            bail!("the proxy exited during its startup; see the node daemon's log");
        };
        if line.starts_with(FAILURE_PREFIX) {
            self.starting = None;
            bail!(line);
        }
        if let Some(ready) = self.starting.take_if(|_| line == READY_LINE) {
            let record = ProxyRecord {
                daemon: self.context.id,
                process: ready.process,
                configuration: ready.configuration,
            };
            self.directory.update(|state| state.proxy = Some(record))?;
        } else if self
            .starting
            .as_ref()
            .is_some_and(|it| it.since.elapsed() > SLOW_START)
        {
            self.set_error(format!(
                "the proxy waits for {line}; check that the pod can reach the controllers on TCP 4700"
            ));
        }
        Ok(())
    }

    async fn reconcile(&mut self, pod: &NodePod, roots: &str) -> anyhow::Result<()> {
        let sandbox = self.find_sandbox();
        let result = self.reconcile_in(sandbox.as_ref(), pod, roots).await;
        self.sandbox = sandbox;
        result
    }

    fn find_sandbox(&mut self) -> Option<Sandbox> {
        let occupied = self.sandbox.take_if(|it| it.is_occupied());
        let occupied = occupied.or_else(|| {
            let found = Sandbox::find(&self.context.processes.of(&self.uid))?;
            // A new namespace can get the inode of an old one.
            self.verified = None;
            Some(found)
        });
        let previous = self.sandbox.take();
        if occupied.is_some() {
            self.seen_at = Instant::now();
            return occupied;
        }
        // A new daemon finds a vacant sandbox through the proxy in it.
        let state = self.directory.load();
        let vacant = previous.or_else(|| Sandbox::of_proxy(state.proxy.as_ref()?.process));
        vacant.filter(|it| it.inode == state.netns)?.vacate()
    }

    fn stop_proxies(&mut self) {
        (self.starting, self.running) = (None, None);
        self.context.cgroups.kill(&self.uid);
        if let Some(proxy) = self.directory.load().proxy {
            proxy.process.signal(Signal::KILL);
        }
    }

    async fn reconcile_in(
        &mut self,
        sandbox: Option<&Sandbox>,
        pod: &NodePod,
        roots: &str,
    ) -> anyhow::Result<()> {
        let target = sandbox
            .zip(pod.settings.as_ref())
            .map(|(sandbox, settings)| {
                let drain = self.context.drain_timeout;
                ProxyTarget {
                    configuration: launch::configuration(
                        &settings.configuration,
                        &pod.name,
                        sandbox,
                        drain,
                    ),
                    sandbox,
                    settings,
                }
            });
        let network = match &target {
            Some(target) => target.network(&self.directory)?,
            None if sandbox.is_some() => PodNetwork::Unconfigured,
            None => PodNetwork::Missing(self.seen_at.elapsed()),
        };
        loop {
            let state = self.directory.load();
            let action = decision::decide(Observation {
                daemon: self.context.id,
                step: pod.step(),
                network,
                state: &state,
                is_proxy_running: state
                    .proxy
                    .as_ref()
                    .is_some_and(|it| it.process.is_running()),
                starting: self.starting.as_ref().map(|it| &*it.configuration),
            });
            match (action, &target) {
                (Action::Reset(fresh), _) => {
                    self.reset(&state, fresh).await?;
                    continue;
                }
                (Action::Converge(plan), Some(target)) => {
                    self.converge(plan, target, state, (pod, roots)).await?;
                }
                (Action::ReportLeft, _) => self.set_reached(Enrolment::Leaving),
                (Action::Abandon, _) => {
                    self.stop_proxies();
                    self.set_error("the pod has no process with a network on this node".to_owned());
                }
                (Action::Wait | Action::Converge(_), _) => {}
            }
            return Ok(());
        }
    }

    async fn reset(&mut self, state: &PodState, fresh: PodState) -> std::io::Result<PodState> {
        let exit = state.proxy.as_ref().map(|it| it.process.exited());
        self.stop_proxies();
        timeout(POLL_INTERVAL, OptionFuture::from(exit)).await.ok();
        self.status.reached = None;
        self.directory.update(|state| *state = fresh)
    }

    async fn converge(
        &mut self,
        plan: Convergence,
        target: &ProxyTarget<'_>,
        mut state: PodState,
        (pod, roots): (&NodePod, &str),
    ) -> anyhow::Result<()> {
        let sandbox = target.sandbox;
        let repaired = match self.set_rules(sandbox, state.clone(), plan.rules).await {
            Err(error) if plan.needs_rules => return Err(error),
            result => result.map(|updated| state = updated),
        };
        self.status.rules_lost_at = decision::reported_loss(&state, now());
        // A failure must not leave the pod with rules and without a proxy.
        let followed = self.follow_plaintext(sandbox, &state, pod);
        let prepared = self.directory.prepare_root(state.uid, &pod.grant, roots);
        prepared.context("cannot write the proxy's files")?;
        let is_ready = match plan.proxy {
            ProxyAction::Leave => return self.leave(sandbox, state).await,
            ProxyAction::Keep(process) if process.is_running() => {
                self.set_limits(target)?;
                self.running.take_if(|(known, _)| *known != process);
                self.running.get_or_insert((process, Instant::now()));
                true
            }
            ProxyAction::AwaitStart => self.set_limits(target).map(|_| false)?,
            // The proxy may have exited while the rules were set.
            ProxyAction::Keep(_) | ProxyAction::Start => {
                self.start_proxy(target, state.uid).await?
            }
        };
        repaired.and(followed)?;
        if is_ready {
            self.set_reached(pod.step());
        }
        Ok(())
    }

    async fn set_rules(
        &mut self,
        sandbox: &Sandbox,
        state: PodState,
        wanted: Option<Vec<String>>,
    ) -> anyhow::Result<PodState> {
        let has_drifted = self.has_drifted(sandbox, &state).await?;
        if wanted == state.rules && !has_drifted {
            return Ok(state);
        }
        let context = Arc::clone(&self.context);
        let _permit = context.starts.acquire().await?;
        let applied = rules::apply(sandbox, wanted.as_deref()).await;
        applied.context("cannot redirect the pod's traffic")?;
        let complete = wanted.as_deref().filter(|it| rules::is_complete(it));
        let found = complete
            .map(|rules| bypassing(sandbox, state.uid, rules))
            .transpose()?;
        let is_own = |it: &ProxyRecord| it.daemon == context.id && it.process.is_running();
        let change = RulesChange {
            rules: wanted,
            had_drifted: has_drifted,
            has_own_proxy: state.proxy.as_ref().is_some_and(is_own),
            bypassing: found.as_deref().unwrap_or_default(),
            now: now(),
        };
        if change.repairs_loss() {
            warn!("the pod's redirection rules were changed or removed; restored them");
        }
        let state = change.apply(state);
        Ok(self.directory.update(|stored| {
            *stored = PodState {
                proxy: stored.proxy.take(),
                ..state
            };
        })?)
    }

    /// Returns whether the installed rules differ from the stored ones.
    async fn has_drifted(&mut self, sandbox: &Sandbox, state: &PodState) -> anyhow::Result<bool> {
        let Some(arguments) = &state.rules else {
            return Ok(false);
        };
        let version = RulesetVersion::read(sandbox.netns());
        let version = version.context("cannot enter the pod's network namespace")?;
        if let Some((verified, at)) = &self.verified
            && *verified == version
            && at.elapsed() < VERIFY_INTERVAL
        {
            return Ok(false);
        }
        // During an upgrade, two daemons must not undo each other's rules.
        if !self.context.is_newest() {
            return Ok(false);
        }
        let _permit = self.context.starts.acquire().await?;
        let are_intact = rules::are_intact(sandbox, arguments).await;
        let are_intact = are_intact.context("cannot verify the pod's redirection")?;
        if are_intact {
            self.verified = Some((version, Instant::now()));
        }
        Ok(!are_intact)
    }

    /// Counts the connections that predate the rules and are still open. Closes the forbidden ones,
    /// those on protected ports, and on request all.
    fn follow_plaintext(
        &mut self,
        sandbox: &Sandbox,
        state: &PodState,
        pod: &NodePod,
    ) -> anyhow::Result<()> {
        if state.plaintext.count() == 0 {
            self.status.plaintext_connections = 0;
            if pod.protected_ports.is_some() && !state.plaintext.obeys_policies {
                self.directory
                    .update(|state| state.plaintext.obeys_policies = true)?;
            }
            return Ok(());
        }
        let all = sandbox.sockets()?;
        let rules = state.rules.as_deref().unwrap_or_default();
        let sockets = plaintext::bypassing(&all, &sandbox.addresses, state.uid, rules);
        let open = state.plaintext.still_open(&sockets);
        self.status.plaintext_connections = open.count().try_into().unwrap_or(u32::MAX);
        let inodes = open.to_close(&sockets, &open.closing(pod, &all));
        self.directory.update(|state| state.plaintext = open)?;
        if !inodes.is_empty() {
            let mut processes = self.context.processes.of(&self.uid).into_iter();
            let closed = processes.try_for_each(|process| sandbox::close_sockets(process, &inodes));
            closed.context("cannot close the plaintext connections, which needs Linux 5.6")?;
        }
        Ok(())
    }

    /// Returns the directories of the proxy's cgroups.
    fn set_limits(&self, target: &ProxyTarget<'_>) -> anyhow::Result<Vec<PathBuf>> {
        self.context.cgroups.configure(&self.uid, target.settings).context(
            "cannot set the proxy's resource limits; check that the memory limit is above its use",
        )
    }

    /// Starts a proxy, and returns whether it is ready already.
    async fn start_proxy(&mut self, target: &ProxyTarget<'_>, uid: u32) -> anyhow::Result<bool> {
        let (context, cgroups) = (Arc::clone(&self.context), self.set_limits(target)?);
        if let Some(outdated) = self.starting.take() {
            outdated.process.signal(Signal::KILL);
        }
        let _permit = context.starts.acquire().await?;
        let (configuration, root) = (target.configuration.clone(), self.directory.root());
        let starting = StartingProxy::start(configuration, target.sandbox, (&root, uid), &cgroups)?;
        // The first report comes within a second, and mostly says that the proxy is ready.
        let Ok(line) = timeout(POLL_INTERVAL, self.starting.insert(starting).report()).await else {
            return Ok(false);
        };
        self.on_report(line)?;
        let proxy = self
            .directory
            .load()
            .proxy
            .filter(|_| self.starting.is_none());
        self.running = proxy.map(|it| (it.process, Instant::now()));
        Ok(self.running.is_some())
    }

    /// Removes the rules once the pod's proxies, of any daemon, have closed their last connection.
    async fn leave(&mut self, sandbox: &Sandbox, state: PodState) -> anyhow::Result<()> {
        // If the pod is selected again, it needs a new proxy before it gets traffic.
        self.status
            .reached
            .take_if(|reached| *reached != i32::from(Enrolment::Leaving));
        if let Some(starting) = self.starting.take() {
            starting.process.signal(Signal::KILL);
        }
        if let Some(proxy) = &state.proxy {
            proxy.process.signal(Signal::TERM);
            self.directory.update(|state| {
                state
                    .proxy
                    .iter_mut()
                    .for_each(|it| it.configuration.clear())
            })?;
        }
        if sandbox
            .sockets()?
            .iter()
            .any(|socket| socket.inode.is_some() && socket.uid == state.uid)
        {
            return Ok(());
        }
        self.set_rules(sandbox, state, None).await?;
        self.set_reached(Enrolment::Leaving);
        Ok(())
    }
}

fn bypassing(sandbox: &Sandbox, uid: u32, rules: &[String]) -> std::io::Result<Vec<TcpSocket>> {
    let (sockets, own) = (sandbox.sockets()?, &sandbox.addresses);
    Ok(plaintext::bypassing(&sockets, own, uid, rules))
}

fn now() -> i64 {
    jiff::Timestamp::now().as_second()
}
