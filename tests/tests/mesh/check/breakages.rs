//! Breaks a working mesh in everyday ways, and changes it in harmless ones. Real requests decide
//! what `check`, the dashboard and `why` must say. The rows of `rows.yaml` run side by side.

mod site;

use std::pin::pin;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use maille_tests::check::Checker;
use maille_tests::cluster::Cluster;
use maille_tests::dashboard::DashboardServer;
use maille_tests::gateway::EdgeClient;
use maille_tests::wait;
use serde::Deserialize;
use tokio::runtime::Runtime;
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, sleep, timeout};

use site::{Site, Step, Via};

/// The time from the first failed request until its cause is named.
const DIAGNOSIS_LIMIT: Duration = Duration::from_secs(30);
/// The time from a repair until nothing is reported.
const RECOVERY_LIMIT: Duration = Duration::from_secs(120);
const SETUP_TIMEOUT: Duration = Duration::from_secs(60);
/// Spreads the polls of the rows on a fast machine.
const SETUP_PAUSE: Duration = Duration::from_millis(500);
const REQUEST_INTERVAL: Duration = Duration::from_millis(500);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(20);
/// Each poll starts programs, in every row. Proxies report their traffic at this interval too.
const POLL_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Deserialize)]
struct Table {
    breakages: Vec<Row>,
    harmless: Vec<Row>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Row {
    name: String,
    via: Via,
    before: Vec<Step>,
    steps: Vec<Step>,
    undo: Vec<Step>,
    cause: String,
    why: String,
    denied: Option<String>,
}

/// The outcome of the client's requests so far.
#[derive(Debug, Default)]
struct Requests {
    /// The start of the first that failed, and its error.
    first_failure: Option<(Instant, String)>,
    /// The successes since the last failure.
    successes: u32,
}

/// The user's three views of a site.
struct Observer<'a> {
    cluster: &'a Cluster,
    dashboard: &'a DashboardServer,
    /// The sites start one after another, at the pace of the machine.
    setup: Mutex<()>,
}

impl Observer<'_> {
    /// Returns the findings of `check`, except the warning about the only controller.
    async fn findings(&self, site: &Site<'_>) -> anyhow::Result<Vec<String>> {
        let check = Checker::for_hosts(self.cluster).with_args(&["-n", site.namespace]);
        let checks = check.run().await?.checks.into_iter();
        let problems = checks.filter(|it| it.result != "ok" && it.name != "one-may-fail");
        Ok(Vec::from_iter(
            problems.map(|it| format!("{}: {}", it.name, it.detail)),
        ))
    }

    /// Returns the markup of the entries under "Needs attention".
    async fn entries(&self, site: &Site<'_>) -> anyhow::Result<Vec<String>> {
        let path = format!("graph?ns={}", site.namespace);
        let page = self.dashboard.page(&path).await?;
        let (_, list) = page
            .split_once(r#"data-key="problems""#)
            .context("no list")?;
        let (list, _) = list.split_once("</ul>").context("the list has no end")?;
        Ok(Vec::from_iter(list.split("<li").skip(1).map(str::to_owned)))
    }

    async fn why(&self, site: &Site<'_>) -> anyhow::Result<String> {
        let line = format!("{} -n {}", site.why(), site.namespace);
        let output = self.cluster.cli(&Vec::from_iter(line.split(' '))).await?;
        Ok(output.stdout + &output.stderr)
    }

    async fn expect_cause(&self, site: &Site<'_>, row: &Row) -> anyhow::Result<()> {
        // A row's name, which is in every message, must not pass for its cause.
        let contains =
            |text: &str, part: &str| text.replace(&format!("{}/", row.name), "").contains(part);
        let why = self.why(site).await?;
        ensure!(contains(&why, &row.why), "`why` lacks {:?}: {why}", row.why);
        let entries = self.entries(site).await?;
        let first = entries.first().map(|markup| text_of(markup));
        if first.as_ref().is_some_and(|it| contains(it, &row.cause)) {
            return Ok(());
        }
        let findings = self.findings(site).await?;
        ensure!(
            findings.iter().any(|it| contains(it, &row.cause)),
            "nothing names {:?}; check: {findings:?}; dashboard: {first:?}",
            row.cause
        );
        Ok(())
    }

    async fn expect_clean(&self, site: &Site<'_>, row: &Row) -> anyhow::Result<()> {
        let mut entries = self.entries(site).await?;
        if row.denied.is_some() {
            entries.retain(|markup| !markup.contains("dot denied"));
        }
        let entries = Vec::from_iter(entries.iter().map(|markup| text_of(markup)));
        ensure!(entries.is_empty(), "the dashboard lists {entries:?}");
        let findings = self.findings(site).await?;
        ensure!(findings.is_empty(), "check reports {findings:?}");
        // Without requests, `why` is right to say that one would fail.
        if !row.steps.contains(&Step::StopCalling) {
            let why = self.why(site).await?;
            let is_clean = why.contains("result   allow") && !why.contains("\nrecent");
            ensure!(is_clean, "`why` says {why}");
        }
        Ok(())
    }
}

fn text_of(markup: &str) -> String {
    let parts = markup.split('<').filter_map(|part| part.split_once('>'));
    parts.map(|(_, text)| text).collect()
}

/// Polls until an attempt that started before the deadline succeeds.
async fn by(
    deadline: Instant,
    attempt: impl AsyncFn() -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    loop {
        let remaining = deadline.saturating_duration_since(Instant::now());
        let pause = POLL_INTERVAL.min(remaining);
        sleep(pause).await;
        let result = attempt().await;
        if result.is_ok() || Instant::now() >= deadline {
            return result;
        }
    }
}

/// Sends requests for ever.
async fn call(client: &EdgeClient, row: &Row, requests: &watch::Sender<Requests>) {
    loop {
        let started = Instant::now();
        let response = timeout(REQUEST_TIMEOUT, client.send_line("GET /")).await;
        requests.send_modify(|requests| match response {
            Ok(Ok(response)) if response.status == 200 => requests.successes += 1,
            other => {
                requests.successes = 0;
                let failure = (started, format!("{other:?}"));
                requests.first_failure.get_or_insert(failure);
            }
        });
        if let Some(line) = &row.denied {
            let _ = client.send_line(line).await;
        }
        sleep(REQUEST_INTERVAL).await;
    }
}

/// Waits for some more successful requests in a row.
async fn await_successes(requests: &watch::Sender<Requests>) -> anyhow::Result<()> {
    requests.send_modify(|requests| requests.successes = 0);
    let mut receiver = requests.subscribe();
    let succeeded = timeout(SETUP_TIMEOUT, receiver.wait_for(|it| it.successes >= 6)).await;
    ensure!(succeeded.is_ok(), "requests fail: {:?}", *requests.borrow());
    Ok(())
}

async fn break_and_repair(
    observer: &Observer<'_>,
    site: &mut Site<'_>,
    row: &Row,
    requests: &watch::Sender<Requests>,
) -> anyhow::Result<()> {
    for step in &row.steps {
        site.perform(step).await?;
    }
    let mut receiver = requests.subscribe();
    let failed = receiver.wait_for(|requests| requests.first_failure.is_some());
    let failed = timeout(SETUP_TIMEOUT, failed).await;
    let failure = failed.context("no request fails")??.first_failure.clone();
    let (failed_at, failure) = failure.context("no failure")?;
    let diagnosis = by(failed_at + DIAGNOSIS_LIMIT, async || {
        observer.expect_cause(site, row).await
    });
    diagnosis.await.context(failure)?;
    let named_after = failed_at.elapsed();

    for step in &row.undo {
        site.perform(step).await?;
    }
    site.repair().await?;
    let repaired_at = Instant::now();
    await_successes(requests).await?;
    let recovery = by(repaired_at + RECOVERY_LIMIT, async || {
        observer.expect_clean(site, row).await
    });
    recovery.await.context("after the repair")?;
    let clean_after = repaired_at.elapsed();
    println!(
        "{}: named after {named_after:.0?}, clean after {clean_after:.0?}",
        row.name
    );
    Ok(())
}

async fn change_harmlessly(
    observer: &Observer<'_>,
    site: &mut Site<'_>,
    row: &Row,
    requests: &watch::Sender<Requests>,
) -> anyhow::Result<()> {
    for step in &row.steps {
        site.perform(step).await?;
    }
    // The time in which a breakage would be reported.
    let end = Instant::now() + DIAGNOSIS_LIMIT;
    while Instant::now() < end {
        sleep(POLL_INTERVAL).await;
        observer.expect_clean(site, row).await?;
    }
    if let Some((_, failure)) = &requests.borrow().first_failure {
        bail!("a request has failed: {failure}");
    }
    Ok(())
}

async fn run(observer: &Observer<'_>, row: &Row) -> anyhow::Result<()> {
    let turn = observer.setup.lock().await;
    let mut site = Site::start(observer.cluster, &row.name, row.via).await?;
    for step in &row.before {
        site.perform(step).await?;
    }
    // An earlier request would fail, and be reported.
    let is_served = async || {
        let why = observer.why(&site).await?;
        ensure!(why.contains("result   allow"), "{why}");
        Ok(())
    };
    wait::until_slow("the Service is served", SETUP_TIMEOUT, is_served).await?;

    sleep(SETUP_PAUSE).await;
    drop(turn);

    let client = site.client()?;
    let requests = watch::Sender::new(Requests::default());
    let mut calls = pin!(call(&client, row, &requests));
    tokio::select! {
        () = &mut calls => {}
        result = await_successes(&requests) => result?,
    }
    ensure!(
        requests.borrow().first_failure.is_none(),
        "{:?}",
        *requests.borrow()
    );
    let event = async {
        if row.cause.is_empty() {
            change_harmlessly(observer, &mut site, row, &requests).await
        } else {
            break_and_repair(observer, &mut site, row, &requests).await
        }
    };
    tokio::select! {
        () = calls, if !row.steps.contains(&Step::StopCalling) => Ok(()),
        result = event => result,
    }
}

#[test]
fn each_breakage_is_named_and_each_harmless_event_stays_clean() -> anyhow::Result<()> {
    let table: Table = serde_saphyr::from_str(include_str!("breakages/rows.yaml"))?;
    ensure!(
        table
            .breakages
            .iter()
            .all(|row| !row.cause.is_empty() && !row.why.is_empty())
    );
    let runtime = Runtime::new()?;
    let _context = runtime.enter();
    let cluster = runtime.block_on(Cluster::bootstrap(1))?;
    let dashboard = runtime.block_on(DashboardServer::start(cluster.credentials.directory()))?;
    let observer = Observer {
        cluster: &cluster,
        dashboard: &dashboard,
        setup: Mutex::new(()),
    };
    // Starting a process or generating a key blocks, so each row has a thread.
    let mut errors = Vec::new();
    std::thread::scope(|scope| {
        let mut threads = Vec::new();
        for row in table.breakages.iter().chain(&table.harmless) {
            threads.push((row, scope.spawn(|| runtime.block_on(run(&observer, row)))));
        }
        for (row, thread) in threads {
            if let Err(error) = thread.join().unwrap() {
                errors.push(format!("{}: {error:#}", row.name));
            }
        }
    });
    ensure!(errors.is_empty(), "{}", errors.join("\n\n"));
    Ok(())
}
