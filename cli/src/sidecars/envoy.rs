//! `maille envoy run`: starts the agent, then Envoy once the agent responds, and stops both in
//! order.

use std::convert::Infallible;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;

use cli_core::failure::{Exit, Failure, Outcome};
use cli_core::printer::eprint;
use cli_core::sidecars::agent::settings::{AgentKind, AgentSettings};
use cli_core::sidecars::envoy::arguments::arguments;
use cli_core::sidecars::envoy::bootstrap::bootstrap;
use cli_core::util::binaries;
use cli_core::util::http_client::{FetchError, exchange, exchange_over};
use cli_core::util::signals::ShutdownSignals;
use http::{Method, StatusCode};
use tokio::net::UnixStream;
use tokio::signal::unix::SignalKind;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::child::{ChildProcess, exit_code};
use crate::args::envoy::Run;
use crate::sidecars::account;
use xds_api::backoff::Backoff;
use xds_api::envoy_admin;

const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The delay before restarting the agent. Envoy keeps serving its config meanwhile.
const RESTART_BACKOFF: Backoff = Backoff::new(Duration::from_millis(200), Duration::from_secs(30));
/// The uptime after which the agent's restart backoff is reset.
const STABLE_AFTER: Duration = Duration::from_secs(60);
/// Time for the agent to deregister the workload: 5 s, then `drainDelay`, which is at most a
/// minute.
const AGENT_STOP_TIMEOUT: Duration = Duration::from_secs(70);
/// Envoy exits within milliseconds of SIGTERM.
const ENVOY_STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// Runs the agent and Envoy until Envoy exits or a signal arrives.
///
/// # Errors
/// Fails if either cannot start, the agent exits before Envoy starts, or Envoy's exit code is not
/// 0.
pub(crate) async fn run(args: &Run) -> Outcome {
    let settings = AgentSettings::load(&args.bootstrap.config, AgentKind::Envoy).await?;
    let mut signals = ShutdownSignals::new(&[SignalKind::terminate(), SignalKind::interrupt()])?;
    let admin = format!("127.0.0.1:{}", args.bootstrap.admin_port);
    let mut agent = SupervisedAgent::start(&args.bootstrap.config, &admin)?;
    let account = tokio::select! {
        account = await_agent(&settings, args) => account,
        status = agent.child.wait() => {
            let message = format!("the agent exited ({}) before it obtained a certificate", status?);
            return Err(Failure::failed(message).hint("see the agent's log above for the cause"));
        }
        () = signals.recv() => {
            agent.child.stop(AGENT_STOP_TIMEOUT).await?;
            let message = "interrupted by a signal before the agent obtained a certificate";
            return Err(Failure::new(Exit::Interrupted, message));
        }
    };
    let bootstrap = bootstrap(&settings, &account, args.bootstrap.admin_port).to_string();
    let arguments = arguments(
        &bootstrap,
        args.drain_time,
        args.concurrency,
        &args.arguments,
    );
    let program = args.envoy.clone().unwrap_or_else(|| "envoy".into());
    let envoy = match ChildProcess::start("Envoy", &program, &arguments) {
        Ok(envoy) => envoy,
        Err(failure) => {
            // The agent has registered the workload, which would get traffic until its lease
            // expires.
            agent.child.stop(AGENT_STOP_TIMEOUT).await?;
            return Err(failure);
        }
    };
    let supervisor = Supervisor {
        agent,
        agent_admin: settings.listen.admin.to_string(),
        envoy,
        admin: envoy_admin::socket_path(&settings.agent.socket),
        drain_time: args.drain_time,
    };
    supervisor.run(signals).await
}

/// Waits until the agent's socket accepts connections, and returns the service account.
async fn await_agent(settings: &AgentSettings, args: &Run) -> String {
    while UnixStream::connect(&settings.agent.socket).await.is_err() {
        sleep(POLL_INTERVAL).await;
    }
    match &args.bootstrap.service_account {
        Some(account) => account.clone(),
        None => account::wait_for_certificate(settings).await,
    }
}

/// The agent process, which is restarted when it exits.
struct SupervisedAgent {
    program: PathBuf,
    arguments: [OsString; 5],
    child: ChildProcess,
    started: Instant,
    backoff: Backoff,
    restart_at: Option<Instant>,
}

impl SupervisedAgent {
    fn start(config: &Path, envoy_admin: &str) -> Outcome<SupervisedAgent> {
        let program = binaries::locate("maille-proxy")?;
        let arguments = [
            "agent".into(),
            "--config".into(),
            config.into(),
            "--envoy-admin".into(),
            envoy_admin.into(),
        ];
        Ok(SupervisedAgent {
            child: ChildProcess::start("the agent", &program, &arguments)?,
            program,
            arguments,
            started: Instant::now(),
            backoff: RESTART_BACKOFF,
            restart_at: None,
        })
    }

    /// Restarts the agent whenever it exits. Cancel safe.
    async fn supervise(&mut self) -> Infallible {
        loop {
            match self.restart_at {
                Some(at) => {
                    sleep_until(at).await;
                    self.restart();
                }
                None => {
                    let status = self.child.wait().await;
                    let cause =
                        status.map_or_else(|error| error.to_string(), |cause| cause.to_string());
                    self.schedule_restart(&format!("the agent exited ({cause})"));
                }
            }
        }
    }

    fn schedule_restart(&mut self, reason: &str) {
        if self.started.elapsed() > STABLE_AFTER {
            self.backoff = RESTART_BACKOFF;
        }
        let delay = self.backoff.next_delay();
        eprint(&format!(
            "{reason}; Envoy keeps its current configuration; restarting the agent in {delay:?}"
        ));
        self.restart_at = Some(Instant::now() + delay);
    }

    fn restart(&mut self) {
        self.started = Instant::now();
        match ChildProcess::start("the agent", &self.program, &self.arguments) {
            Ok(child) => {
                self.child = child;
                self.restart_at = None;
            }
            Err(failure) => self.schedule_restart(&failure.to_string()),
        }
    }
}

struct Supervisor {
    agent: SupervisedAgent,
    /// The agent's admin address.
    agent_admin: String,
    envoy: ChildProcess,
    /// Envoy's admin socket.
    admin: PathBuf,
    drain_time: Duration,
}

impl Supervisor {
    async fn run(mut self, mut signals: ShutdownSignals) -> Outcome {
        let status = tokio::select! {
            status = self.envoy.wait() => {
                self.agent.child.stop(AGENT_STOP_TIMEOUT).await?;
                status?
            }
            never = self.agent.supervise() => match never {},
            () = signals.recv() => {
                eprint("draining; send a second signal to exit immediately");
                tokio::select! {
                    () = self.drain() => {}
                    () = signals.recv() => eprint("exiting immediately"),
                }
                let status = self.envoy.stop(ENVOY_STOP_TIMEOUT).await?;
                self.agent.child.stop(ENVOY_STOP_TIMEOUT).await?;
                status
            }
        };
        match exit_code(status) {
            0 => Ok(()),
            code => Err(Failure::failed(format!("Envoy failed ({status})")).with_code(code)),
        }
    }

    /// Deregisters the workload, then lets Envoy finish requests in flight. The agent keeps running
    /// until then, because applications use it for DNS.
    async fn drain(&self) {
        if timeout(AGENT_STOP_TIMEOUT, deregister(&self.agent_admin))
            .await
            .is_err()
        {
            eprint(
                "timed out deregistering the workload; clients may send it traffic until its lease expires",
            );
        }
        let deadline = Instant::now() + self.drain_time;
        let response = call_envoy(&self.admin, Method::POST, "/drain_listeners?graceful");
        if let Err(error) = response.await {
            eprint(&format!("cannot drain Envoy: {error}"));
            return;
        }
        while Instant::now() < deadline && has_connections(&self.admin).await {
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// Deregisters the workload through the agent, and waits until clients know. Gives up if the agent
/// is unreachable.
async fn deregister(agent_admin: &str) {
    loop {
        match exchange(agent_admin, Method::POST, "/withdraw", String::new()).await {
            Ok((StatusCode::ACCEPTED, _)) => sleep(POLL_INTERVAL).await,
            Ok((StatusCode::OK, _)) => return,
            Ok((_, text)) => return eprint(&format!("cannot deregister the workload: {text}")),
            Err(error) => return eprint(&format!("cannot deregister the workload: {error}")),
        }
    }
}

/// Sends a request to Envoy's admin socket.
async fn call_envoy(
    socket: &Path,
    method: Method,
    path: &str,
) -> Result<(StatusCode, String), FetchError> {
    let connected = UnixStream::connect(socket).await;
    let stream = connected.map_err(|source| FetchError::Connect {
        address: socket.display().to_string(),
        source,
    })?;
    exchange_over(stream, "envoy", method, path, String::new()).await
}

/// Returns whether Envoy reports open connections. Uses the listeners' gauges, which are current,
/// because `server.total_connections` is up to five seconds old.
async fn has_connections(admin: &Path) -> bool {
    const PATH: &str = "/stats?filter=^listener.*downstream_cx_active$";
    let response = call_envoy(admin, Method::GET, PATH).await;
    response.is_ok_and(|(_, gauges)| any_open(&gauges))
}

/// Ignores the admin listeners, which carry this request and those of scrapers.
fn any_open(gauges: &str) -> bool {
    let gauges = gauges.lines().filter_map(|line| line.rsplit_once(": "));
    let mut others = gauges.filter(|(name, _)| !name.starts_with("listener.admin."));
    others.any(|(_, open)| open.trim() != "0")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
    use tokio::net::{TcpListener, UnixListener};

    /// Responds to successive requests with these statuses, and returns their request lines.
    async fn mock_admin<S: AsyncRead + AsyncWrite + Unpin>(
        accept: impl AsyncFn() -> S,
        statuses: &[&str],
    ) -> Vec<String> {
        let mut requests = Vec::new();
        for status in statuses {
            let mut stream = accept().await;
            let mut head = [0; 1_024];
            let length = stream.read(&mut head).await.unwrap();
            let head = String::from_utf8_lossy(&head[..length]).into_owned();
            requests.extend(head.lines().next().map(str::to_owned));
            let response = format!("HTTP/1.1 {status}\r\ncontent-length: 0\r\n\r\n");
            stream.write_all(response.as_bytes()).await.unwrap();
        }
        requests
    }

    #[tokio::test]
    async fn agent_keeps_running_until_envoy_has_drained() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let directory = tempfile::tempdir().unwrap();
        let admin = directory.path().join("admin");
        let socket = UnixListener::bind(&admin).unwrap();
        let sleeper =
            || ChildProcess::start("a program", Path::new("sleep"), &["60".into()]).unwrap();
        let mut supervisor = Supervisor {
            agent: SupervisedAgent {
                program: PathBuf::new(),
                arguments: Default::default(),
                child: sleeper(),
                started: Instant::now(),
                backoff: RESTART_BACKOFF,
                restart_at: None,
            },
            agent_admin: listener.local_addr().unwrap().to_string(),
            envoy: sleeper(),
            admin,
            drain_time: Duration::from_secs(20),
        };
        let serving = async {
            let agent = async || listener.accept().await.unwrap().0;
            let envoy = async || socket.accept().await.unwrap().0;
            let mut requests = mock_admin(agent, &["202 Accepted", "200 OK"]).await;
            requests.extend(mock_admin(envoy, &["200 OK", "200 OK"]).await);
            requests
        };
        let both = async { tokio::join!(serving, supervisor.drain()) };
        let (requests, ()) = timeout(Duration::from_secs(30), both).await.unwrap();
        let expected = [
            "POST /withdraw HTTP/1.1",
            "POST /withdraw HTTP/1.1",
            "POST /drain_listeners?graceful HTTP/1.1",
            "GET /stats?filter=^listener.*downstream_cx_active$ HTTP/1.1",
        ];
        assert_eq!(requests, expected);
        tokio::select! {
            biased;
            status = supervisor.agent.child.wait() => panic!("the agent exited: {status:?}"),
            () = std::future::ready(()) => {}
        }
    }

    #[test]
    fn only_non_admin_listeners_count_as_open() {
        let gauges = |open: u8| {
            format!(
                "listener.0.0.0.0_4743.downstream_cx_active: {open}\n\
                 listener.0.0.0.0_4743.worker_0.downstream_cx_active: {open}\n\
                 listener.admin.downstream_cx_active: 1\n\
                 listener.admin.main_thread.downstream_cx_active: 1\n"
            )
        };
        assert!(any_open(&gauges(2)));
        assert!(!any_open(&gauges(0)));
        assert!(!any_open(""));
    }
}
