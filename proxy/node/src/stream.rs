//! The daemon's stream to a controller. While it is down, the last assignment stays in effect.

use super::layout::IDENTITY;
use futures_util::StreamExt;
use proxy_control::controllers::{Controllers, connect};
use proxy_control::identity::token_credentials;
use proxy_core::config::HostPort;
use std::path::Path;
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::WatchStream;
use tracing::{info, warn};
use xds_api::backoff::Backoff;
use xds_api::maille::v1::node_daemon_client::NodeDaemonClient;
use xds_api::maille::v1::{NodeAssignment, NodeReport};

/// New pods of the node wait for the stream.
const BACKOFF: Backoff = Backoff::jittered(Duration::from_millis(200), Duration::from_secs(5));
/// Hundreds of pods with dozens of probes each.
const MAX_ASSIGNMENT_BYTES: usize = 32 << 20;

pub(super) struct ControllerStream {
    pub(super) controllers: Controllers,
    pub(super) trust_domain: String,
    pub(super) reports: watch::Receiver<NodeReport>,
    pub(super) assignments: mpsc::Sender<NodeAssignment>,
}

impl ControllerStream {
    pub(super) async fn run(self) {
        let (mut backoff, mut last_error) = (BACKOFF, String::new());
        loop {
            let mut error = format!("cannot resolve {}", self.controllers);
            for controller in self.controllers.shuffled().await {
                let mut is_served = false;
                if let Err(failure) = self.follow(&controller, &mut is_served).await {
                    error = format!("{failure:#}");
                }
                if is_served {
                    backoff.reset();
                    last_error.clear();
                }
            }
            if error != last_error {
                warn!(
                    error,
                    "no controller serves this node; its proxies keep running, but new pods wait"
                );
                last_error = error;
            }
            tokio::time::sleep(backoff.next_delay()).await;
        }
    }

    async fn follow(&self, controller: &HostPort, is_served: &mut bool) -> anyhow::Result<()> {
        let mount = Path::new("/").join(IDENTITY);
        let (token, roots) = (mount.join("token"), mount.join("roots.pem"));
        let (token, tls) = token_credentials(&token, &roots, &self.trust_domain)?;
        let mut token = token.trim().to_owned();
        let reports = WatchStream::new(self.reports.clone()).map(move |report| NodeReport {
            token: std::mem::take(&mut token),
            ..report
        });
        let client = NodeDaemonClient::new(connect(controller, tls).await?);
        let mut client = client.max_decoding_message_size(MAX_ASSIGNMENT_BYTES);
        let failed = |status: tonic::Status| match status.code() {
            tonic::Code::Unimplemented => anyhow::anyhow!(
                "controller {controller} does not serve node daemons; set the value node.enabled of the chart maille"
            ),
            _ => anyhow::anyhow!("controller {controller}: {}", status.message()),
        };
        let mut stream = client.pods(reports).await.map_err(failed)?.into_inner();
        while let Some(assignment) = stream.message().await.map_err(failed)? {
            if !std::mem::replace(is_served, true) {
                info!(%controller, pods = assignment.pods.len(), "connected to a controller");
            }
            self.assignments.send(assignment).await?;
        }
        anyhow::bail!("controller {controller} closed the stream")
    }
}
