//! `maille envoy run`: the agent first, Envoy once that answers, and both of them ended in order.

use std::convert::Infallible;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::time::Duration;

use http::{Method, StatusCode};
use tokio::net::UnixStream;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::arguments::arguments;
use super::bootstrap::bootstrap;
use super::child::{Child, code};
use crate::agent::account;
use crate::agent::settings::{Kind, Settings};
use crate::args::envoy::Run;
use crate::binaries;
use crate::failure::{Exit, Failure, Outcome};
use crate::http_client::exchange;
use crate::printer::say;

/// Between two looks whether something is there, or gone.
const LOOK: Duration = Duration::from_millis(50);
/// Until an agent that has ended is started again: the first time, and at most. Envoy serves from what it has meanwhile.
const PAUSE: (Duration, Duration) = (Duration::from_millis(200), Duration::from_secs(30));
/// An agent that lived for so long had started well.
const STEADY: Duration = Duration::from_secs(60);
/// For the agent to withdraw the workload: five seconds, then `drainDelay`, which is a minute at most.
const AGENT_LIMIT: Duration = Duration::from_secs(70);
/// Envoy ends in milliseconds once it is told to.
const ENVOY_LIMIT: Duration = Duration::from_secs(10);

/// Runs both until Envoy or a signal ends it.
///
/// # Errors
/// One of them cannot be started, the agent ends before Envoy has begun, or Envoy ends with another code than 0.
pub async fn run(args: &Run) -> Outcome {
    let settings = Settings::load(&args.bootstrap.config, Kind::Envoy).await?;
    let mut signals = Signals::new()?;
    let admin = format!("127.0.0.1:{}", args.bootstrap.admin_port);
    let mut agent = Agent::start(&args.bootstrap.config, &admin)?;
    let account = tokio::select! {
        account = ready(&settings, args) => account,
        ended = agent.child.end() => {
            let message = format!("the agent exited ({}) before it obtained a certificate", ended?);
            return Err(Failure::failed(message).next("see the agent's log above for the cause"));
        }
        () = signals.next() => {
            agent.child.stop(AGENT_LIMIT).await?;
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
    let envoy = match Child::start("Envoy", &program, &arguments) {
        Ok(envoy) => envoy,
        Err(failure) => {
            // It has registered the workload, which others would call until its lease ends.
            agent.child.stop(AGENT_LIMIT).await?;
            return Err(failure);
        }
    };
    let pair = Pair {
        agent,
        agent_admin: settings.listen.admin,
        envoy,
        admin,
        drain_time: args.drain_time,
    };
    pair.run(signals).await
}

/// Until the socket answers and the service account is known.
async fn ready(settings: &Settings, args: &Run) -> String {
    while UnixStream::connect(&settings.agent.socket).await.is_err() {
        sleep(LOOK).await;
    }
    match &args.bootstrap.service_account {
        Some(account) => account.clone(),
        None => account::certified(settings).await,
    }
}

/// SIGTERM and SIGINT, which mean the same here.
struct Signals {
    terminate: Signal,
    interrupt: Signal,
}

impl Signals {
    fn new() -> Outcome<Signals> {
        let listen = |kind| {
            signal(kind)
                .map_err(|error| Failure::failed("cannot listen for signals").caused_by(error))
        };
        Ok(Signals {
            terminate: listen(SignalKind::terminate())?,
            interrupt: listen(SignalKind::interrupt())?,
        })
    }

    async fn next(&mut self) {
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
        }
    }
}

/// The agent, which is started again when it ends.
struct Agent {
    program: PathBuf,
    arguments: [OsString; 5],
    child: Child,
    started: Instant,
    pause: Duration,
    again_at: Option<Instant>,
}

impl Agent {
    fn start(config: &Path, envoy_admin: &str) -> Outcome<Agent> {
        let program = binaries::binary("maille-proxy")?;
        let arguments = [
            "agent".into(),
            "--config".into(),
            config.into(),
            "--envoy-admin".into(),
            envoy_admin.into(),
        ];
        Ok(Agent {
            child: Child::start("the agent", &program, &arguments)?,
            program,
            arguments,
            started: Instant::now(),
            pause: PAUSE.0,
            again_at: None,
        })
    }

    /// Keeps it alive. Nothing is lost where this is dropped and called again.
    async fn keep(&mut self) -> Infallible {
        loop {
            match self.again_at {
                Some(at) => {
                    sleep_until(at).await;
                    self.again();
                }
                None => {
                    let ended = self.child.end().await;
                    let how = ended.map_or_else(|error| error.to_string(), |how| how.to_string());
                    self.later(&format!("the agent exited ({how})"));
                }
            }
        }
    }

    fn later(&mut self, what: &str) {
        if self.started.elapsed() > STEADY {
            self.pause = PAUSE.0;
        }
        say(&format!(
            "{what}; Envoy keeps its current configuration; restarting the agent in {:?}",
            self.pause
        ));
        self.again_at = Some(Instant::now() + self.pause);
        self.pause = (self.pause * 2).min(PAUSE.1);
    }

    fn again(&mut self) {
        self.started = Instant::now();
        match Child::start("the agent", &self.program, &self.arguments) {
            Ok(child) => {
                self.child = child;
                self.again_at = None;
            }
            Err(failure) => self.later(&failure.to_string()),
        }
    }
}

struct Pair {
    agent: Agent,
    /// The agent's administration.
    agent_admin: String,
    envoy: Child,
    /// Envoy's administration.
    admin: String,
    drain_time: Duration,
}

impl Pair {
    async fn run(mut self, mut signals: Signals) -> Outcome {
        let ended = tokio::select! {
            ended = self.envoy.end() => {
                self.agent.child.stop(AGENT_LIMIT).await?;
                ended?
            }
            never = self.agent.keep() => match never {},
            () = signals.next() => {
                say("draining; send a second signal to exit immediately");
                tokio::select! {
                    () = self.drain() => {}
                    () = signals.next() => say("exiting immediately"),
                }
                let ended = self.envoy.stop(ENVOY_LIMIT).await?;
                self.agent.child.stop(ENVOY_LIMIT).await?;
                ended
            }
        };
        match code(ended) {
            0 => Ok(()),
            code => Err(Failure::failed(format!("Envoy failed ({ended})")).with_code(code)),
        }
    }

    /// Others are told first, then Envoy finishes what is under way. The agent stays until then: applications look up names by it.
    async fn drain(&self) {
        if timeout(AGENT_LIMIT, withdraw(&self.agent_admin))
            .await
            .is_err()
        {
            say(
                "timed out deregistering the workload; clients may send it traffic until its lease expires",
            );
        }
        let until = Instant::now() + self.drain_time;
        let asked = exchange(
            &self.admin,
            Method::POST,
            "/drain_listeners?graceful",
            String::new(),
        );
        if let Err(error) = asked.await {
            say(&format!("cannot drain Envoy: {error}"));
            return;
        }
        while Instant::now() < until && is_connected(&self.admin).await {
            sleep(LOOK).await;
        }
    }
}

/// Has the agent withdraw the workload, and returns once others know. An agent that is gone has nobody to tell.
async fn withdraw(agent_admin: &str) {
    loop {
        match exchange(agent_admin, Method::POST, "/withdraw", String::new()).await {
            Ok((StatusCode::ACCEPTED, _)) => sleep(LOOK).await,
            Ok((StatusCode::OK, _)) => return,
            Ok((_, text)) => return say(&format!("cannot deregister the workload: {text}")),
            Err(error) => return say(&format!("cannot deregister the workload: {error}")),
        }
    }
}

/// Whether Envoy has connections, where it says so. Its listeners' gauges are always right, its `server.total_connections` is up to five seconds old.
async fn is_connected(admin: &str) -> bool {
    const PATH: &str = "/stats?filter=^listener.*downstream_cx_active$";
    let asked = exchange(admin, Method::GET, PATH, String::new()).await;
    asked.is_ok_and(|(_, gauges)| any_open(&gauges))
}

/// The connection on which this is asked does not count.
fn any_open(gauges: &str) -> bool {
    let gauges = gauges.lines().filter_map(|line| line.rsplit_once(": "));
    let mut others = gauges.filter(|(name, _)| !name.starts_with("listener.admin."));
    others.any(|(_, open)| open.trim() != "0")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    /// Answers one request after the other with these statuses, and says what was asked.
    async fn administration(listener: TcpListener, statuses: &[&str]) -> Vec<String> {
        let mut asked = Vec::new();
        for status in statuses {
            let (mut stream, _) = listener.accept().await.unwrap();
            let mut head = [0; 1_024];
            let length = stream.read(&mut head).await.unwrap();
            let head = String::from_utf8_lossy(&head[..length]).into_owned();
            asked.extend(head.lines().next().map(str::to_owned));
            let answer = format!("HTTP/1.1 {status}\r\ncontent-length: 0\r\n\r\n");
            stream.write_all(answer.as_bytes()).await.unwrap();
        }
        asked
    }

    #[tokio::test]
    async fn the_agent_stays_until_envoy_has_drained() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let admin = listener.local_addr().unwrap().to_string();
        let sleeper = || Child::start("a program", Path::new("sleep"), &["60".into()]).unwrap();
        let mut pair = Pair {
            agent: Agent {
                program: PathBuf::new(),
                arguments: Default::default(),
                child: sleeper(),
                started: Instant::now(),
                pause: PAUSE.0,
                again_at: None,
            },
            agent_admin: admin.clone(),
            envoy: sleeper(),
            admin,
            drain_time: Duration::from_secs(20),
        };
        let statuses = ["202 Accepted", "200 OK", "200 OK", "200 OK"];
        let both = async { tokio::join!(administration(listener, &statuses), pair.drain()) };
        let (asked, ()) = timeout(Duration::from_secs(30), both).await.unwrap();
        let expected = [
            "POST /withdraw HTTP/1.1",
            "POST /withdraw HTTP/1.1",
            "POST /drain_listeners?graceful HTTP/1.1",
            "GET /stats?filter=^listener.*downstream_cx_active$ HTTP/1.1",
        ];
        assert_eq!(asked, expected);
        tokio::select! {
            biased;
            ended = pair.agent.child.end() => panic!("the agent has ended: {ended:?}"),
            () = std::future::ready(()) => {}
        }
    }

    #[test]
    fn envoy_is_connected_as_long_as_a_listener_has_a_connection() {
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
