//! The demo's three controllers: their secrets, config, lifecycle and leader discovery.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use tokio::time::Instant;
use tonic::Status;
use xds_api::generated::maille::v1 as api;

use crate::binaries;
use crate::cluster::{Client, Cluster, Endpoint};
use crate::failure::{Failure, Outcome};

use super::demo::TRUST_DOMAIN;
use super::layout::{CONTROLLERS, Layout, PortRole};
use super::namespaces::HUB;
use super::process::{LaunchSpec, Launcher, Process};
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
    launch: LaunchSpec,
    process: Option<Process>,
}

/// The demo's control plane.
#[derive(Debug)]
pub(crate) struct DemoCluster {
    pub(crate) members: Vec<DemoController>,
    launcher: Launcher,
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
        let secrets = run.path().join("secrets");
        let admin = run.path().join("admin");
        let mut arguments = vec![
            "init".into(),
            "--secrets".into(),
            secrets.into(),
            "--trust-domain".into(),
            TRUST_DOMAIN.into(),
        ];
        arguments.extend([OsString::from("--admin-dir"), admin.into()]);
        for member in CONTROLLERS {
            arguments.extend([
                OsString::from("--endpoint"),
                layout
                    .controller(member, PortRole::ControllerAdmin)
                    .to_string()
                    .into(),
            ]);
        }
        let init = LaunchSpec {
            name: "init".into(),
            host: HUB.into(),
            uid: None,
            program: binary.clone(),
            arguments,
        };
        launcher.run(&init).await?;
        let members = CONTROLLERS
            .iter()
            .map(|member| configure(run, layout, &binary, *member))
            .collect::<Outcome<Vec<_>>>()?;
        let mut controllers = DemoCluster {
            members,
            launcher: launcher.clone(),
        };
        for index in 0..controllers.members.len() {
            controllers.start(index)?;
        }
        controllers.ready().await?;
        Ok(controllers)
    }

    pub(crate) fn start(&mut self, index: usize) -> Outcome {
        let member = &mut self.members[index];
        member.process = Some(self.launcher.spawn_daemon(&member.launch)?);
        Ok(())
    }

    /// Kills a controller with SIGKILL.
    pub(crate) async fn kill(&mut self, index: usize) -> Outcome {
        match self.members[index].process.take() {
            Some(mut process) => process.kill().await,
            None => Ok(()),
        }
    }

    /// Restarts a controller gracefully, so it transfers leadership first. Waits until all are
    /// ready.
    pub(crate) async fn restart(&mut self, index: usize) -> Outcome {
        if let Some(mut process) = self.members[index].process.take() {
            process.stop(STOP_TIMEOUT).await?;
        }
        self.start(index)?;
        self.ready().await
    }

    /// Returns a client that uses the admin sockets of all controllers.
    pub(crate) fn cluster(&self) -> Cluster {
        self.cluster_with_timeout(CALL_TIMEOUT)
    }

    fn cluster_with_timeout(&self, timeout: Duration) -> Cluster {
        Cluster::new(
            self.members
                .iter()
                .map(|member| Endpoint::Socket(member.socket.clone()))
                .collect(),
            timeout,
        )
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

    /// Queries all running controllers concurrently.
    async fn query_all<T>(
        &self,
        query: impl AsyncFn(Client) -> Result<T, Status>,
    ) -> Vec<Result<T, Status>> {
        let running =
            (0..self.members.len()).filter(|index| self.members[*index].process.is_some());
        let calls = running.map(|index| {
            let (cluster, query) = (self.single(index, STATUS_TIMEOUT), &query);
            async move { cluster.call_once(async |client| query(client).await).await }
        });
        futures_util::future::join_all(calls).await
    }

    /// Reads the status of every running controller. The cost grows with the size of the mesh.
    pub(crate) async fn statuses(&self) -> Vec<Result<api::StatusResponse, Status>> {
        self.query_all(async |mut client| {
            Ok(client.status(api::StatusRequest {}).await?.into_inner())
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
        let deadline = Instant::now() + BOOTSTRAP_TIMEOUT;
        loop {
            let leaders = self.leaders().await;
            if let Some(index) = self.common_leader(&leaders) {
                return Ok(index);
            }
            if Instant::now() > deadline {
                return Err(Failure::failed(format!(
                    "the controllers do not agree on a leader: {leaders:?}"
                )));
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits until every controller runs, follows the same leader and has applied what the leader
    /// has committed.
    pub(crate) async fn ready(&mut self) -> Outcome {
        let deadline = Instant::now() + BOOTSTRAP_TIMEOUT;
        loop {
            for member in &mut self.members {
                if member
                    .process
                    .as_mut()
                    .is_some_and(|process| process.exit_status().is_some())
                {
                    let process = member.process.take();
                    return Err(process.map_or_else(
                        || Failure::failed("a controller exited"),
                        |process| process.failure("exited"),
                    ));
                }
            }
            let timed_out = Instant::now() > deadline;
            // Statuses are expensive, so read them only once there is a common leader.
            if timed_out || self.common_leader(&self.leaders().await).is_some() {
                let views = self.statuses().await;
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

    fn unready(&self, views: &[Result<api::StatusResponse, Status>]) -> Failure {
        let message = format!("is not ready; controller status: {views:?}");
        let culprit = self
            .members
            .iter()
            .zip(views)
            .find(|(_, view)| view.is_err())
            .map_or(&self.members[0], |(member, _)| member);
        culprit.process.as_ref().map_or_else(
            || Failure::failed(message.clone()),
            |process| process.failure(&message),
        )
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
    binary: &std::path::Path,
    member: (&'static str, super::namespaces::Host),
) -> Outcome<DemoController> {
    let name = member.0;
    let address = |usage| layout.controller(member, usage);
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
    });
    // JSON is YAML too.
    let config = run.write(&format!("{name}/controller.yaml"), &format!("{config:#}\n"))?;
    let arguments = ["run".into(), "--config".into(), config.into()].to_vec();
    let launch = LaunchSpec {
        name: name.to_string(),
        host: HUB.into(),
        uid: None,
        program: binary.to_path_buf(),
        arguments,
    };
    Ok(DemoController {
        name,
        socket,
        launch,
        process: None,
    })
}
