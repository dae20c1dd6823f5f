//! Brings one pod to its assigned step, and keeps it there. Each pass starts from the stored state,
//! so that a daemon continues wherever another has stopped.

use super::cgroups::Cgroups;
use super::launch::{self, StartingProxy};
use super::layout::{self, DaemonId, PodDirectory, PodState, ProxyRecord};
use super::process::ProcessId;
use super::ruleset_version::RulesetVersion;
use super::sandbox::{self, PodProcesses, Sandbox};
use super::sockets::TcpSocket;
use super::{FAILURE_PREFIX, READY_LINE};
use super::{plaintext, rules};
use anyhow::{Context, bail};
use futures_util::future::OptionFuture;
use rustix::process::Signal;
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
/// How long a proxy outlives its pod's processes. Some runtimes have none between two containers.
const ORPHAN_TIMEOUT: Duration = Duration::from_secs(60);
/// A proxy that takes longer to start is reported.
const SLOW_START: Duration = Duration::from_secs(10);
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(10));
/// A proxy that has run for this long is restarted at once.
const STABLE_AFTER: Duration = Duration::from_secs(10);
/// How long a loss of the rules is reported, so that a periodic `maille check` sees it.
const LOSS_REPORT_SECONDS: i64 = 600;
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
    status: NodePodStatus,
    backoff: Backoff,
}

impl PodTask {
    pub(super) fn new(context: Arc<NodeContext>, uid: String) -> Self {
        Self {
            context,
            directory: PodDirectory::new(&uid),
            uid,
            sandbox: None,
            seen_at: Instant::now(),
            verified: None,
            starting: None,
            running: None,
            status: NodePodStatus::default(),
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
            Some(sandbox) if sandbox.process.is_running() => POLL_INTERVAL,
            _ => (self.seen_at.elapsed() / 50).clamp(SEARCH_INTERVAL, POLL_INTERVAL),
        };
        let report = OptionFuture::from(self.starting.as_mut().map(StartingProxy::report));
        let exit = OptionFuture::from(self.running.map(|(process, _)| process.exited()));
        tokio::select! {
            () = sleep(delay) => Ok(()),
            Ok(()) = assignments.changed() => Ok(()),
            Some(line) = report => self.on_report(line),
            Some(()) = exit => match self.running.take() {
                Some((_, since)) if since.elapsed() < STABLE_AFTER && self.is_current_proxy_gone() => {
                    bail!("the proxy has exited; see the node daemon's log")
                }
                _ => {
                    self.backoff.reset();
                    Ok(())
                }
            },
        }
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
        let step = pod.step();
        let Some(sandbox) = self.find_sandbox() else {
            if step == Enrolment::Leaving {
                self.set_reached(step);
            } else if self.seen_at.elapsed() > ORPHAN_TIMEOUT {
                self.stop_proxies();
                self.set_error("the pod has no process with a network on this node".to_owned());
            }
            return Ok(());
        };
        let result = self.reconcile_in(&sandbox, pod, roots).await;
        self.sandbox = Some(sandbox);
        result
    }

    fn find_sandbox(&mut self) -> Option<Sandbox> {
        let known = self.sandbox.take().filter(|it| it.process.is_running());
        // A new namespace can get the inode of an old one.
        self.verified.take_if(|_| known.is_none());
        let sandbox = known.or_else(|| Sandbox::find(&self.context.processes.of(&self.uid)))?;
        self.seen_at = Instant::now();
        Some(sandbox)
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
        sandbox: &Sandbox,
        pod: &NodePod,
        roots: &str,
    ) -> anyhow::Result<()> {
        let (step, mut state) = (pod.step(), self.directory.load());
        let Some(settings) = &pod.settings else {
            if step == Enrolment::Leaving && state.rules.is_none() {
                self.set_reached(step);
            }
            return Ok(());
        };
        let (netns, uid) = (sandbox.inode, sandbox.node_uid(settings.uid)?);
        if (state.netns, state.uid) != (netns, uid) {
            // A successor must not take over the sockets of another namespace.
            let previous = state.proxy.as_ref().map(|it| it.process.exited());
            self.stop_proxies();
            timeout(POLL_INTERVAL, OptionFuture::from(previous))
                .await
                .ok();
            self.status.reached = None;
            let kept = Some(state).filter(|it| it.netns == netns);
            let fresh = PodState {
                netns,
                uid,
                proxy: None,
                ..kept.unwrap_or_default()
            };
            state = self.directory.update(|state| *state = fresh)?;
        }
        // The rules come first: the gate takes a ready proxy as proof of them.
        let wanted = rules::arguments(&settings.redirection, step, state.rules.is_some());
        let is_settled = wanted == state.rules && state.proxy.is_some();
        // A failed repair must not keep a crashed proxy from restarting.
        let repaired = match self.set_rules(sandbox, state.clone(), wanted).await {
            Err(error) if !is_settled => return Err(error),
            result => result.map(|updated| state = updated),
        };
        let is_recent =
            |time: &i64| jiff::Timestamp::now().as_second() - time < LOSS_REPORT_SECONDS;
        self.status.rules_lost_at = state.rules_lost_at.filter(is_recent);
        // A failure must not leave the pod with rules and without a proxy.
        let followed = self.follow_plaintext(sandbox, &state, pod.close_plaintext);
        let prepared = self.directory.prepare_root(uid, &pod.grant, roots);
        prepared.context("cannot write the proxy's files")?;
        if step == Enrolment::Leaving {
            return self.leave(sandbox, state).await;
        }
        let drain = self.context.drain_timeout;
        let configuration =
            launch::configuration(&settings.configuration, &pod.name, sandbox, drain);
        let is_ready = self
            .ensure_proxy(sandbox, &state, settings, configuration)
            .await?;
        repaired.and(followed)?;
        if is_ready {
            self.set_reached(step);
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
        let [was_complete, is_complete] =
            [&state.rules, &wanted].map(|it| it.as_deref().is_some_and(rules::is_complete));
        // A running pod joins through steps that have rules. One without any has been restarted.
        let was_exposed = state.rules.is_none() || was_complete && has_drifted;
        let mut state = PodState {
            rules: wanted,
            ..state
        };
        if is_complete {
            let found = bypassing(sandbox, &state)?;
            state.plaintext.add(&found, was_exposed);
        } else {
            state.plaintext = Default::default();
        }
        // The rules of another release, or of an earlier sandbox, differ without any loss.
        let is_own = |it: &ProxyRecord| it.daemon == context.id && it.process.is_running();
        if has_drifted && state.proxy.as_ref().is_some_and(is_own) {
            warn!("the pod's redirection rules were changed or removed; restored them");
            state.rules_lost_at = Some(jiff::Timestamp::now().as_second());
        }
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
    /// and on request all.
    fn follow_plaintext(
        &mut self,
        sandbox: &Sandbox,
        state: &PodState,
        close_all: bool,
    ) -> anyhow::Result<()> {
        if state.plaintext.count() == 0 {
            self.status.plaintext_connections = 0;
            return Ok(());
        }
        let sockets = bypassing(sandbox, state)?;
        let open = state.plaintext.still_open(&sockets);
        self.status.plaintext_connections = open.count().try_into().unwrap_or(u32::MAX);
        let inodes = open.to_close(&sockets, close_all);
        self.directory.update(|state| state.plaintext = open)?;
        if !inodes.is_empty() {
            let mut processes = self.context.processes.of(&self.uid).into_iter();
            let closed = processes.try_for_each(|process| sandbox::close_sockets(process, &inodes));
            closed.context("cannot close the plaintext connections, which needs Linux 5.6")?;
        }
        Ok(())
    }

    /// Starts a proxy, unless this daemon runs one with this configuration. Returns whether it does.
    async fn ensure_proxy(
        &mut self,
        sandbox: &Sandbox,
        state: &PodState,
        settings: &NodeProxySettings,
        configuration: String,
    ) -> anyhow::Result<bool> {
        let context = Arc::clone(&self.context);
        let cgroups = context.cgroups.configure(&self.uid, settings);
        let cgroups = cgroups.context(
            "cannot set the proxy's resource limits; check that the memory limit is above its use",
        )?;
        let is_current = |it: &&ProxyRecord| {
            it.daemon == context.id && it.configuration == configuration && it.process.is_running()
        };
        if let Some(current) = state.proxy.as_ref().filter(is_current) {
            self.running
                .take_if(|(process, _)| *process != current.process);
            self.running
                .get_or_insert((current.process, Instant::now()));
            return Ok(true);
        }
        if let Some(outdated) = self
            .starting
            .take_if(|it| it.configuration != configuration)
        {
            outdated.process.signal(Signal::KILL);
        }
        if self.starting.is_none() {
            let _permit = context.starts.acquire().await?;
            let root = (&*self.directory.root(), state.uid);
            let starting = StartingProxy::start(configuration, sandbox, root, &cgroups)?;
            // The first report comes within a second, and mostly says that the proxy is ready.
            let line = timeout(POLL_INTERVAL, self.starting.insert(starting).report()).await;
            if let Ok(line) = line {
                self.on_report(line)?;
                let proxy = self
                    .directory
                    .load()
                    .proxy
                    .filter(|_| self.starting.is_none());
                self.running = proxy.map(|it| (it.process, Instant::now()));
                return Ok(self.running.is_some());
            }
        }
        Ok(false)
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

fn bypassing(sandbox: &Sandbox, state: &PodState) -> std::io::Result<Vec<TcpSocket>> {
    let (sockets, own) = (sandbox.sockets()?, &sandbox.addresses);
    let rules = state.rules.as_deref().unwrap_or_default();
    Ok(plaintext::bypassing(&sockets, own, state.uid, rules))
}
