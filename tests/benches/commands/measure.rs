//! Runs a row in a testbed.

use std::time::Duration;

use anyhow::{Context, ensure};
use bytes::Bytes;
use http::Request;
use http_body_util::{BodyExt, Full};
use hyper::client::conn::http1::{self, SendRequest};
use hyper_util::rt::TokioIo;
use maille_tests::dashboard::DashboardServer;
use maille_tests::identity::{self, TestIdentity};
use maille_tests::process::ProcessOutput;
use serde_json::{Value, json};

use crate::meter::{ControllerMeter, Usage};
use crate::row::{Action, Row, Situation};
use crate::testbed::Testbed;

/// The requests of one run of a webhook. A single one would be too cheap to measure.
const REVIEWS: usize = 10;
const IDLE_TIME: Duration = Duration::from_secs(1);
/// Longer than the leader's pause between two reviews of committed changes.
const REVIEW_PAUSE: Duration = Duration::from_millis(1_100);
const USAGE_FILE: &str = "usage";

#[derive(Clone, Copy, Debug)]
pub(crate) struct Cost {
    /// Zero for a webhook, and while the mesh is idle.
    pub(crate) cli: Usage,
    pub(crate) controller: Usage,
}

pub(crate) struct Runner {
    pub(crate) testbed: Testbed,
    meter: ControllerMeter,
    /// Only its TLS settings matter: the webhook asks for no certificate.
    caller: TestIdentity,
    /// The number of runs so far.
    runs: usize,
}

impl Runner {
    pub(crate) async fn new(testbed: Testbed) -> anyhow::Result<Self> {
        Ok(Self {
            caller: identity::obtain(&testbed.cluster, "edge", "caller").await?,
            meter: ControllerMeter::calibrate(testbed.cluster.controllers[0].pid()?).await?,
            testbed,
            runs: 0,
        })
    }

    /// Returns the cost of one run.
    pub(crate) async fn measure(&mut self, row: &Row) -> anyhow::Result<Cost> {
        self.runs += 1;
        let is_hung = row.during == Some(Situation::Hung);
        self.testbed.is_hung.send_replace(is_hung);
        let cost = self.run(row).await;
        self.testbed.is_hung.send_replace(false);
        cost
    }

    async fn run(&mut self, row: &Row) -> anyhow::Result<Cost> {
        let testbed = &self.testbed;
        let input = row.input(testbed.estate, self.runs);
        std::fs::write(testbed.cluster.path().join("input.yaml"), &input)?;
        if row.during == Some(Situation::Staged) {
            testbed.stage(input.clone()).await?;
        }
        if let Some(script) = &row.before {
            testbed.script(script).await?;
        }

        let quiet = if row.awaits_review {
            REVIEW_PAUSE
        } else {
            Duration::ZERO
        };
        let start = self.meter.start(quiet).await?;
        let (output, cli) = match row.action() {
            Action::Command(line) => self.command(line).await?,
            Action::Page(path) => self.page(path).await?,
            Action::Webhook(path) => (self.webhook(path, &input).await?, Usage::default()),
            Action::Idle => {
                tokio::time::sleep(IDLE_TIME).await;
                (succeeded(String::new()), Usage::default())
            }
        };
        let mut controller = self.meter.finish(&start, quiet).await?;
        if !matches!(row.action(), Action::Idle) {
            let background = self.meter.background_since(&start);
            controller.cpu = controller.cpu.saturating_sub(background);
        }

        let undone = match &row.after {
            Some(script) => testbed.script(script).await,
            None => Ok(()),
        };
        row.check(&output, testbed.estate).and(undone)?;
        Ok(Cost { cli, controller })
    }

    async fn command(&self, line: &str) -> anyhow::Result<(ProcessOutput, Usage)> {
        let output = self.testbed.shell(&Usage::record(line, USAGE_FILE)).await?;
        let usage = std::fs::read_to_string(self.testbed.cluster.path().join(USAGE_FILE))?;
        Ok((output, Usage::parse(&usage)?))
    }

    /// Loads a page from a new dashboard, so that no cache hides its cost.
    async fn page(&self, path: &str) -> anyhow::Result<(ProcessOutput, Usage)> {
        let directory = self.testbed.cluster.credentials.directory();
        let dashboard = DashboardServer::start(directory).await?;
        let html = dashboard.page(path).await;
        // The next dashboard must not find this one's URL in the log.
        std::fs::remove_file(directory.join("dashboard.log"))?;
        let pid = dashboard.process.pid().context("the dashboard exited")?;
        Ok((succeeded(html?), Usage::of_process(pid)?))
    }

    /// Sends [`REVIEWS`] equal requests, and returns the last response.
    async fn webhook(&self, path: &str, input: &str) -> anyhow::Result<ProcessOutput> {
        let request: Value = serde_saphyr::from_str(input)?;
        let review = json!({"apiVersion": "admission.k8s.io/v1", "request": request});
        let tls = self
            .caller
            .connect(self.testbed.webhook, "webhook", b"http/1.1");
        let (mut sender, connection) = http1::handshake(TokioIo::new(tls.await?)).await?;
        tokio::spawn(connection);
        let mut response = String::new();
        for _ in 0..REVIEWS {
            response = post(&mut sender, path, review.to_string()).await?;
        }
        Ok(succeeded(response))
    }
}

async fn post(
    sender: &mut SendRequest<Full<Bytes>>,
    path: &str,
    body: String,
) -> anyhow::Result<String> {
    let request = Request::post(path).header("host", "webhook");
    sender.ready().await?;
    let response = sender.send_request(request.body(body.into())?).await?;
    let status = response.status();
    let text = String::from_utf8(response.collect().await?.to_bytes().into())?;
    ensure!(status.is_success(), "the status is {status}: {text}");
    Ok(text)
}

fn succeeded(stdout: String) -> ProcessOutput {
    ProcessOutput {
        code: Some(0),
        stdout,
        stderr: String::new(),
    }
}
