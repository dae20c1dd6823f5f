//! Tests of the agent through its socket, as Envoy or a gRPC app uses it.
#![allow(clippy::unwrap_used)]

mod relay;
mod secrets;

use super::{AgentSettings, Relay, SharedCopy, StandIn, start};
use crate::servers::local_socket::LocalSocket;
use crate::xds::{WorkloadInfo, XdsStatus};
use ::http::Uri;
use hyper_util::rt::TokioIo;
use proxy_control::controllers::Controllers;
use proxy_control::identity::{Credentials, Identity};
use proxy_control::registration::RegistrationState;
use proxy_control::testing::TestCa;
use proxy_core::config::{AgentKind, HostPort};
use proxy_core::telemetry::metrics::Metrics;
use proxy_core::util::supervise::{Readiness, Tasks, tasks};
use proxy_rules::testing::spiffe;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::net::UnixStream;
use tokio::sync::watch;
use tonic::transport::{Channel, Endpoint};
use tower_service::Service;

/// An agent and the CA that issues its certificates.
struct TestAgent {
    authority: TestCa,
    credentials: watch::Sender<Option<Arc<Credentials>>>,
    registration: watch::Sender<RegistrationState>,
    readiness: Readiness,
    metrics: Metrics,
    tasks: Tasks,
    path: PathBuf,
    _directory: tempfile::TempDir,
}

impl TestAgent {
    /// Starts an agent that has no certificate yet.
    fn new(authority: TestCa, controllers: Vec<HostPort>) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("agent.sock");
        let (credentials, receiver) = watch::channel(None);
        let identity = Identity::for_test(receiver);
        let (registration, registration_rx) = watch::channel(RegistrationState::Registered);
        let (tasks, _) = tasks();
        let (readiness, metrics) = (Readiness::default(), Metrics::new());
        let controllers = Controllers::new(controllers);
        let copy = SharedCopy::start(directory.path(), String::new(), &tasks);
        let stand_in = StandIn {
            copy: copy.clone(),
            kind: AgentKind::Envoy,
            workload: WorkloadInfo {
                namespace: "shop".to_owned(),
                name: "web".to_owned(),
                locality: String::new(),
            },
            listeners: Vec::new(),
            // These tests count the streams that reach a controller.
            controllers: Controllers::new(Vec::new()),
            identity: identity.clone(),
            registration: registration_rx.clone(),
        };
        let connected = XdsStatus {
            controller: Some("c1".to_owned()),
            ..XdsStatus::default()
        };
        let settings = AgentSettings {
            stand_in,
            socket: LocalSocket::bind(&path).unwrap(),
            loopback: None,
            relay: Relay::new(
                controllers,
                identity.clone(),
                registration_rx,
                copy,
                watch::channel(connected).1,
                &metrics,
                &tasks,
            ),
            identity,
            files: None,
        };
        let (served, written) = (readiness.wait_for("socket"), readiness.wait_for("files"));
        start(settings, served, written, &tasks);
        Self {
            authority,
            credentials,
            registration,
            readiness,
            metrics,
            tasks,
            path,
            _directory: directory,
        }
    }

    /// Installs a new certificate with a new key.
    fn issue_certificate(&self) -> Arc<Credentials> {
        let credentials = self.authority.credentials(&spiffe("shop", "web"));
        self.credentials.send_replace(Some(credentials.clone()));
        credentials
    }

    /// Connects to the agent's socket.
    async fn channel(&self) -> Channel {
        let endpoint = Endpoint::from_static("http://agent");
        let connector = UnixConnector(self.path.clone());
        endpoint.connect_with_connector(connector).await.unwrap()
    }
}

/// A connector that dials the socket and ignores the URI.
struct UnixConnector(PathBuf);

impl Service<Uri> for UnixConnector {
    type Response = TokioIo<UnixStream>;
    type Error = std::io::Error;
    type Future = Pin<Box<dyn Future<Output = std::io::Result<Self::Response>> + Send>>;

    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _uri: Uri) -> Self::Future {
        let connecting = UnixStream::connect(self.0.clone());
        Box::pin(async move { connecting.await.map(TokioIo::new) })
    }
}

#[tokio::test]
async fn socket_exists_while_the_agent_runs() {
    let agent = TestAgent::new(TestCa::new(), Vec::new());
    agent.channel().await;
    assert!(agent.readiness.missing().is_empty());
    agent.tasks.stop().await;
    assert!(!agent.path.exists());
}
