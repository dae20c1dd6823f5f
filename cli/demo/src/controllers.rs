//! The demo's three controllers: their secrets, config, lifecycle and leader discovery.

use std::path::{Path, PathBuf};
use std::time::Duration;

use cli_core::cluster::{Client, Cluster, Endpoint};
use cli_core::failure::{Failure, Outcome};
use cli_core::util::binaries;
use cli_core::util::retry::poll_until;
use tokio::time::Instant;
use tonic::Status;
use xds_api::generated::maille::v1 as api;

use super::demo::TRUST_DOMAIN;
use super::layout::{CONTROLLERS, Layout, PortRole};
use super::namespaces::{HUB, Host};
use super::process::{Daemon, LaunchSpec, Launcher};
use super::run_directory::RunDirectory;

/// Bootstrapping a cluster takes a second, but a busy machine may need longer.
const BOOTSTRAP_TIMEOUT: Duration = Duration::from_secs(60);
/// Time to transfer leadership, close streams and flush.
const STOP_TIMEOUT: Duration = Duration::from_secs(15);
/// The default timeout of an admin call, including retries.
const CALL_TIMEOUT: Duration = Duration::from_secs(15);
/// The timeout for each controller when all are queried. A status hashes all served resources,
/// which takes seconds in a debug build on a busy machine, and an early retry only slows it down.
const STATUS_TIMEOUT: Duration = Duration::from_secs(8);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Log entries by which statuses may differ under steady writes, as they are read at different
/// times.
const MAX_LAG: u64 = 500;

#[derive(Debug)]
pub(crate) struct DemoController {
    pub(crate) name: &'static str,
    socket: PathBuf,
    daemon: Daemon,
}

/// The demo's control plane.
#[derive(Debug)]
pub(crate) struct DemoCluster {
    pub(crate) members: Vec<DemoController>,
}

impl DemoCluster {
    /// Generates secrets and config, starts all three controllers, and waits until they form a
    /// cluster.
    pub(crate) async fn bootstrap(
        run: &RunDirectory,
        layout: &Layout,
        launcher: &Launcher,
    ) -> Outcome<DemoCluster> {
        let binary = binaries::locate("maille-controller")?;
        let mut init = LaunchSpec::new("init", HUB, &binary)
            .args(["init", "--trust-domain", TRUST_DOMAIN])
            .flag("--secrets", run.path().join("secrets"))
            .flag("--admin-dir", run.path().join("admin"));
        for member in CONTROLLERS {
            let endpoint = layout.controller(member, PortRole::ControllerAdmin);
            init = init.flag("--endpoint", endpoint.to_string());
        }
        launcher.run(&init).await?;
        let mut members = Vec::new();
        for member in CONTROLLERS {
            let mut controller = configure(run, layout, launcher, &binary, member)?;
            controller.daemon.start()?;
            members.push(controller);
        }
        let mut controllers = DemoCluster { members };
        controllers.ready().await?;
        Ok(controllers)
    }

    pub(crate) fn start(&mut self, index: usize) -> Outcome {
        self.members[index].daemon.start()
    }

    /// Kills a controller with SIGKILL.
    pub(crate) async fn kill(&mut self, index: usize) -> Outcome {
        self.members[index].daemon.kill().await
    }

    /// Restarts a controller gracefully, so it transfers leadership first. Waits until all are
    /// ready.
    pub(crate) async fn restart(&mut self, index: usize) -> Outcome {
        self.members[index].daemon.stop(STOP_TIMEOUT).await?;
        self.start(index)?;
        self.ready().await
    }

    /// Returns a client that uses the admin sockets of all controllers.
    pub(crate) fn cluster(&self) -> Cluster {
        let endpoints = self.sockets().into_iter().map(Endpoint::Socket);
        Cluster::new(endpoints.collect(), CALL_TIMEOUT)
    }

    /// Returns a client for one controller.
    pub(crate) fn single(&self, index: usize, timeout: Duration) -> Cluster {
        Cluster::new(
            vec![Endpoint::Socket(self.members[index].socket.clone())],
            timeout,
        )
    }

    /// Returns the admin socket paths.
    pub(crate) fn sockets(&self) -> Vec<PathBuf> {
        self.members
            .iter()
            .map(|member| member.socket.clone())
            .collect()
    }

    /// Returns the controllers that are running.
    pub(crate) fn running(&self) -> impl Iterator<Item = &DemoController> {
        self.members
            .iter()
            .filter(|member| member.daemon.is_running())
    }

    /// Queries the controllers concurrently. The results are in the order of [`Self::running`].
    async fn query_all<T>(
        &self,
        query: impl AsyncFn(Client) -> Result<T, Status>,
    ) -> Vec<Result<T, Status>> {
        let endpoints = self
            .running()
            .map(|member| Endpoint::Socket(member.socket.clone()));
        let running = Cluster::new(endpoints.collect(), STATUS_TIMEOUT);
        running.call_each(query).await
    }

    /// Reads the status of every running controller. The cost grows with the size of the mesh.
    pub(crate) async fn statuses(&self) -> Vec<Result<api::StatusResponse, Status>> {
        self.query_all(async |mut client| {
            Ok(client.status(api::StatusRequest {}).await?.into_inner())
        })
        .await
    }

    /// Like [`Self::statuses`], but at a bounded cost. Polling the hashes would slow the
    /// controllers down more with every object that a check writes meanwhile.
    pub(crate) async fn brief_statuses(&self) -> Vec<Result<api::StatusResponse, Status>> {
        self.query_all(async |mut client| {
            let health = client.health(api::HealthRequest::default()).await?;
            Ok(health.into_inner().status.unwrap_or_default())
        })
        .await
    }

    /// Returns the leader according to each running controller, or an empty name if there is no
    /// response.
    async fn leaders(&self) -> Vec<String> {
        let responses = self.query_all(async |mut client| {
            let response = client.members(api::MembersRequest {}).await?.into_inner();
            let leader = response.members.into_iter().find(|member| member.leader);
            Ok(leader.map(|leader| leader.name).unwrap_or_default())
        });
        let responses = responses.await.into_iter();
        responses.map(Result::unwrap_or_default).collect()
    }

    /// Returns the index of the leader, if all of `leaders` name the same one.
    fn common_leader(&self, leaders: &[String]) -> Option<usize> {
        let first = leaders.first()?;
        let is_unanimous = leaders.iter().all(|leader| leader == first);
        let mut members = self.members.iter();
        members.position(|member| is_unanimous && member.name == *first)
    }

    /// Waits until all running controllers agree on a leader, and returns its index.
    pub(crate) async fn leader(&self) -> Outcome<usize> {
        let probe = async || self.leaders().await;
        let agree = |leaders: &Vec<String>| self.common_leader(leaders).is_some();
        let leaders = poll_until(BOOTSTRAP_TIMEOUT, POLL_INTERVAL, probe, agree).await;
        let message = format!("the controllers do not agree on a leader: {leaders:?}");
        self.common_leader(&leaders)
            .ok_or_else(|| Failure::failed(message))
    }

    /// Waits until every controller runs, follows the same leader and has applied what the leader
    /// has committed.
    pub(crate) async fn ready(&mut self) -> Outcome {
        let deadline = Instant::now() + BOOTSTRAP_TIMEOUT;
        loop {
            for member in &mut self.members {
                member.daemon.check_alive()?;
            }
            let timed_out = Instant::now() > deadline;
            // A brief status still has hashes if the mesh is small, so first wait for a leader.
            if timed_out || self.common_leader(&self.leaders().await).is_some() {
                let views = self.brief_statuses().await;
                if is_converged(&views) {
                    return Ok(());
                }
                if timed_out {
                    return Err(self.unready(&views));
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Builds the error for `views`, the statuses of the running controllers.
    fn unready(&self, views: &[Result<api::StatusResponse, Status>]) -> Failure {
        let message = format!("is not ready; controller status: {views:?}");
        let mut responses = self.running().zip(views);
        let culprit = responses.find(|(_, view)| view.is_err());
        let culprit = culprit.map_or(&self.members[0], |(member, _)| member);
        culprit.daemon.failure(&message)
    }
}

/// Returns whether all controllers responded, agree on a leader, and have caught up.
fn is_converged(views: &[Result<api::StatusResponse, Status>]) -> bool {
    let Ok(views) = views
        .iter()
        .map(Result::as_ref)
        .collect::<Result<Vec<_>, _>>()
    else {
        return false;
    };
    let committed = views
        .iter()
        .map(|view| view.committed)
        .max()
        .unwrap_or_default();
    let one_leader = views
        .windows(2)
        .all(|pair| pair[0].leader == pair[1].leader)
        && views.iter().all(|view| !view.leader.is_empty());
    one_leader
        && committed > 0
        && views
            .iter()
            .all(|view| view.applied + MAX_LAG >= committed && !view.sealed)
}

fn configure(
    run: &RunDirectory,
    layout: &Layout,
    launcher: &Launcher,
    binary: &Path,
    member: (&'static str, Host),
) -> Outcome<DemoController> {
    let name = member.0;
    let address = |role| layout.controller(member, role);
    let socket = run.path().join(name).join("admin.sock");
    let peers = CONTROLLERS.map(|other| layout.controller(other, PortRole::Peers).to_string());
    let config = serde_json::json!({
        "name": name,
        "dataDir": run.path().join(name).join("data"),
        "secrets": run.path().join("secrets"),
        "trustDomain": TRUST_DOMAIN,
        "listen": {
            "xds": address(PortRole::Xds).to_string(), "peers": address(PortRole::Peers).to_string(),
            "admin": address(PortRole::ControllerAdmin).to_string(), "health": address(PortRole::Health).to_string(),
        },
        "adminSocket": socket,
        "peers": peers,
        "bootstrapExpect": CONTROLLERS.len(),
        // The dashboard of a new demo should not stay empty for long.
        "loadReportSeconds": 2,
    });
    // JSON is YAML too.
    let config = run.write(&format!("{name}/controller.yaml"), &format!("{config:#}\n"))?;
    let launch = LaunchSpec::new(name, HUB, binary).args(["run"]);
    let daemon = launcher.daemon(launch.flag("--config", config));
    Ok(DemoController {
        name,
        socket,
        daemon,
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[tokio::test]
    async fn the_unready_controller_is_named_while_another_is_stopped() {
        let root = tempfile::tempdir().unwrap();
        let launcher = Launcher::new(&RunDirectory::create(root.path()).unwrap(), None).unwrap();
        let members = CONTROLLERS.map(|(name, _)| DemoController {
            name,
            socket: PathBuf::new(),
            daemon: launcher.daemon(LaunchSpec::new(name, HUB, Path::new("true"))),
        });
        let mut cluster = DemoCluster {
            members: members.into(),
        };
        cluster.start(1).unwrap();
        cluster.start(2).unwrap();
        let views = [
            Ok(api::StatusResponse::default()),
            Err(Status::unavailable("down")),
        ];
        let failure = cluster.unready(&views).to_string();
        assert!(failure.starts_with("c3 is not ready"), "{failure}");
    }
}
