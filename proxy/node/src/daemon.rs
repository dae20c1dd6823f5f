//! The daemon's main loop: stores each assignment, runs a task for each of its pods, and removes
//! what is left of the others.

use super::NodeArgs;
use super::cgroups::Cgroups;
use super::layout::{self, PodDirectory};
use super::pod::{NodeContext, PodTask};
use super::process::ProcessId;
use super::stream::ControllerStream;
use anyhow::Context;
use prost::Message;
use proxy_control::controllers::Controllers;
use proxy_core::util::supervise::tasks;
use rustix::process::{Signal, getppid};
use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{Semaphore, mpsc, watch};
use tokio::task::JoinHandle;
use tracing::{Instrument, error_span, info, warn};
use xds_api::maille::v1::{Enrolment, NodeAssignment};

const TICK: Duration = Duration::from_millis(250);
const CONCURRENT_STARTS: usize = 4;
/// The time after the drain in which the rules of pods that leave are removed. It is also the least
/// time that an uninstallation gets. The chart's grace period allows for it.
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(40);

struct Daemon {
    context: Arc<NodeContext>,
    assignment: watch::Sender<Arc<NodeAssignment>>,
    pods: BTreeMap<String, JoinHandle<()>>,
    /// Whether the assignment is from a controller, and not from the disk.
    has_connected: bool,
    terminating_since: Option<Instant>,
}

pub(super) async fn run(args: &NodeArgs) -> anyhow::Result<()> {
    let id = getppid().and_then(|parent| ProcessId::of(parent.as_raw_pid()));
    let context = Arc::new(NodeContext {
        id: id.context("the supervisor has exited")?,
        drain_timeout: args.drain_timeout,
        cgroups: Cgroups::open()
            .context("cannot create cgroups; the container must be privileged")?,
        processes: Default::default(),
        starts: Semaphore::new(CONCURRENT_STARTS),
        report: watch::Sender::default(),
    });
    let (sender, mut assignments) = mpsc::channel(1);
    let stream = ControllerStream {
        controllers: Controllers::new(vec![args.controllers.clone()]),
        trust_domain: args.trust_domain.clone(),
        reports: context.report.subscribe(),
        assignments: sender,
    };
    let (tasks, mut exits) = tasks();
    tasks.spawn_vital_until_stopped("controller stream", stream.run());
    let stored = std::fs::read(layout::assignment_file()).unwrap_or_default();
    let stored = NodeAssignment::decode(&stored[..]).unwrap_or_default();
    let mut daemon = Daemon {
        context,
        assignment: watch::Sender::new(Arc::new(stored)),
        pods: BTreeMap::new(),
        has_connected: false,
        terminating_since: None,
    };
    info!(
        version = env!("CARGO_PKG_VERSION"),
        "the node daemon has started"
    );
    loop {
        daemon.start_tasks();
        daemon.remove_unassigned();
        daemon.report_readiness();
        if daemon.has_terminated() {
            if daemon.context.is_newest() && !daemon.pods.is_empty() {
                warn!(
                    pods = daemon.pods.len(),
                    "pods are still enrolled, and have no network until a node daemon runs again"
                );
            }
            tasks.stop().await;
            info!("the node daemon has stopped");
            return Ok(());
        }
        tokio::select! {
            Some(assignment) = assignments.recv() => daemon.accept(assignment),
            exit = exits.next() => return Err(exit.into()),
            () = tokio::time::sleep(TICK) => {}
        }
    }
}

impl Daemon {
    fn accept(&mut self, mut assignment: NodeAssignment) {
        // A UID becomes part of paths.
        let is_uid = |uid: &str| {
            !uid.is_empty() && uid.bytes().all(|it| it.is_ascii_hexdigit() || it == b'-')
        };
        assignment.pods.retain(|uid, _| is_uid(uid));
        let previous = self.assignment.borrow().clone();
        for (uid, pod) in &mut assignment.pods {
            let settings = || previous.pods.get(uid)?.settings.clone();
            pod.settings = pod.settings.take().or_else(settings);
        }
        if let Err(error) = layout::write(&layout::assignment_file(), &assignment.encode_to_vec()) {
            warn!(%error, "cannot store the node's pods; a restart of the daemon will need a controller");
        }
        self.has_connected = true;
        self.assignment.send_replace(Arc::new(assignment));
    }

    fn start_tasks(&mut self) {
        self.pods.retain(|_, task| !task.is_finished());
        for (uid, pod) in &self.assignment.borrow().pods {
            self.pods.entry(uid.clone()).or_insert_with(|| {
                let task = PodTask::new(Arc::clone(&self.context), uid.clone());
                let span = error_span!("workload", name = pod.name);
                tokio::spawn(task.run(self.assignment.subscribe()).instrument(span))
            });
        }
    }

    /// Stops the proxies of pods that are gone. Of two daemons, one may not know a new pod yet, so
    /// only the newest removes directories.
    fn remove_unassigned(&self) {
        let is_gone = |uid: &String| self.has_connected && !self.pods.contains_key(uid);
        for (uid, _) in self
            .context
            .cgroups
            .pods()
            .iter()
            .filter(|(uid, _)| is_gone(uid))
        {
            self.context.cgroups.kill(uid);
            self.context.cgroups.remove(uid);
        }
        for uid in layout::pod_uids().into_iter().filter(is_gone) {
            let directory = PodDirectory::new(&uid);
            let is_in_use = directory
                .load()
                .proxy
                .is_some_and(|it| it.process.is_running());
            if !is_in_use
                && self.context.is_newest()
                && let Err(error) = directory.remove()
            {
                warn!(uid, %error, "cannot remove the files of a pod");
            }
        }
    }

    /// Returns the current proxy of each pod.
    fn proxies(&self) -> impl Iterator<Item = layout::ProxyRecord> {
        self.pods
            .keys()
            .filter_map(|uid| PodDirectory::new(uid).load().proxy)
    }

    /// The DaemonSet deletes the previous pod once this one is ready.
    fn report_readiness(&self) {
        let path = Path::new(layout::READY_FILE);
        let is_foreign = |it: layout::ProxyRecord| {
            it.daemon != self.context.id && !it.configuration.is_empty() && it.process.is_running()
        };
        if self.has_connected && !path.exists() && !self.proxies().any(is_foreign) {
            match layout::write(path, b"") {
                Ok(()) => info!("the node daemon is ready"),
                Err(error) => warn!(%error, "cannot report readiness"),
            }
        }
    }

    /// Returns whether a pod that is being deleted has nothing left to do.
    fn has_terminated(&mut self) -> bool {
        let context = Arc::clone(&self.context);
        if layout::daemon_file(context.id).exists() {
            return false;
        }
        let since = *self.terminating_since.get_or_insert_with(|| {
            info!("terminating; the proxies serve until they are replaced and have drained");
            context
                .report
                .send_modify(|report| report.is_terminating = true);
            Instant::now()
        });
        if since.elapsed() > context.drain_timeout {
            let pods = &self.assignment.borrow().pods;
            for (uid, _) in pods
                .iter()
                .filter(|(_, pod)| pod.step() == Enrolment::Leaving)
            {
                context.cgroups.kill(uid);
                PodDirectory::new(uid)
                    .load()
                    .proxy
                    .inspect(|it| it.process.signal(Signal::KILL));
            }
        }
        let has_proxies = context
            .cgroups
            .pods()
            .iter()
            .any(|(_, is_running)| *is_running);
        let has_duties = context.is_newest() && !self.pods.is_empty();
        !(has_proxies || has_duties) || since.elapsed() > context.drain_timeout + CLEANUP_TIMEOUT
    }
}
