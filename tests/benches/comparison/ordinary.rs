//! The loads with ordinary headers and bodies. Keep them out of `benches/training`: they show the
//! performance of a release on traffic that the compiler has not seen.

use std::net::SocketAddr;
use std::path::Path;

use anyhow::ensure;
use futures_util::future::try_join_all;
use maille_tests::binaries::repository;
use maille_tests::gateway::HttpVersion::{self, Http1, Http2};

use super::chart::{self, Section};
use super::contender::Contender;
use super::generator::Load;
use super::origin::Origin;
use super::policy::RoutePolicy;
use super::requests::Traffic::{self, Api, Browser, Downloads, MixedBodies};
use super::settings::is_case_selected;
use super::table::{CPU_TITLE, Row, Table, median};

const GROUP: &str = "ordinary";
/// The cases that have one endpoint and no policy.
const PLAIN: [CpuCase; 7] = [
    ("browser-h1", Browser, Http1),
    ("browser-h2", Browser, Http2),
    ("mixed-h1", MixedBodies, Http1),
    ("mixed-h2", MixedBodies, Http2),
    ("downloads", Downloads, Http1),
    (LOW_RATE, Browser, Http1),
    (HANDSHAKES, Api, Http1),
];
/// Most sidecars run at such a rate, at which each request wakes them, and shares no system call.
const LOW_RATE: &str = "low-rate";
const LOW_REQUESTS_PER_SECOND: f64 = 200.0;
/// A full TLS handshake for each request. Only a gateway's clients use TLS.
const HANDSHAKES: &str = "handshakes";
const BALANCED: CpuCase = ("endpoints-50", Api, Http1);
const ENDPOINTS: usize = 50;
const POLICY: CpuCase = ("policy", Api, Http1);
/// Each contender gets half of its own saturating rate.
const P99_OWN: &str = "p99-own";
/// All contenders get half of the slowest one's saturating rate.
const P99_COMMON: &str = "p99-common";
/// The turns whose median is a contender's saturating rate.
const SATURATION_TURNS: usize = 3;

type CpuCase = (&'static str, Traffic, HttpVersion);

/// Returns the values that `CASES` may have for these loads.
pub(crate) fn case_names(has_tls: bool) -> Vec<&'static str> {
    let mut names = vec![GROUP];
    names.extend(PLAIN.map(|(name, ..)| name));
    names.extend([BALANCED.0, POLICY.0, P99_OWN, P99_COMMON]);
    names.retain(|name| has_tls || *name != HANDSHAKES);
    names
}

/// Runs the selected cases among `names`. `start` starts all contenders in front of some endpoints.
pub(crate) async fn run(
    directory: &Path,
    names: &[&str],
    start: impl AsyncFn(&[SocketAddr], Option<&RoutePolicy>) -> anyhow::Result<Vec<Contender>>,
) -> anyhow::Result<()> {
    let is_selected = |name: &str| names.contains(&name) && is_case_selected(GROUP, name);
    let origins = try_join_all((0..ENDPOINTS).map(|_| Origin::start())).await?;
    let addresses = Vec::from_iter(origins.iter().map(|it| it.address));

    let (mut plain, mut latencies) = (PLAIN.to_vec(), vec![P99_OWN, P99_COMMON]);
    plain.retain(|case| is_selected(case.0));
    latencies.retain(|name| is_selected(name));
    let (mut cpu_rows, mut latency_rows) = (Vec::new(), Vec::new());
    if !plain.is_empty() || !latencies.is_empty() {
        let mut contenders = start(&addresses[..1], None).await?;
        cpu_rows.extend(compare_cpu(&plain, &contenders, &origins[..1], None).await?);
        contenders.push(Contender::direct(&origins[0]));
        latency_rows = compare_latency(&latencies, &contenders, &origins[..1]).await?;
    }
    if is_selected(BALANCED.0) {
        let contenders = start(&addresses, None).await?;
        cpu_rows.extend(compare_cpu(&[BALANCED], &contenders, &origins, None).await?);
    }
    if is_selected(POLICY.0) {
        let policy = RoutePolicy::start(directory).await?;
        let contenders = start(&addresses[..1], Some(&policy)).await?;
        cpu_rows.extend(compare_cpu(&[POLICY], &contenders, &origins[..1], Some(&policy)).await?);
    }
    if let Ok(path) = std::env::var("CHART") {
        ensure!(
            !cpu_rows.is_empty() && !latency_rows.is_empty(),
            "the chart shows CPU times and latencies; set CASES={GROUP}, or unset CHART"
        );
        let sections = [
            ("CPU time per request (shorter is better)", cpu_rows),
            ("p99 latency", latency_rows),
        ];
        let sections = sections.map(|(title, rows)| Section { title, rows });
        chart::write(&repository(&path), &sections)?;
    }
    Ok(())
}

async fn compare_cpu(
    cases: &[CpuCase],
    contenders: &[Contender],
    origins: &[Origin],
    policy: Option<&RoutePolicy>,
) -> anyhow::Result<Vec<Row>> {
    let mut rows = Vec::new();
    if cases.is_empty() {
        return Ok(rows);
    }
    let table = print_heading(CPU_TITLE, contenders)?;
    for &(name, traffic, version) in cases {
        let mut load = Load::new(traffic, version, policy).await?;
        load.reconnects = name == HANDSHAKES;
        load.rate = (name == LOW_RATE).then_some(LOW_REQUESTS_PER_SECOND);
        for contender in contenders {
            contender.await_endpoints(&load, origins).await?;
            if let Some(policy) = policy {
                contender.check_policy(policy, &origins[0]).await?;
            }
        }
        let measure = async |index: usize| contenders[index].measure_cpu(&load).await;
        rows.push(table.print_row(name, measure).await?);
    }
    Ok(rows)
}

async fn compare_latency(
    cases: &[&'static str],
    contenders: &[Contender],
    origins: &[Origin],
) -> anyhow::Result<Vec<Row>> {
    let mut rows = Vec::new();
    if cases.is_empty() {
        return Ok(rows);
    }
    let load = Load::new(Browser, Http1, None).await?;
    let mut saturating = Vec::new();
    for contender in contenders {
        contender.await_endpoints(&load, origins).await?;
        let mut rates = Vec::new();
        for _ in 0..SATURATION_TURNS {
            rates.push(contender.measure_cpu(&load).await?.rate);
        }
        saturating.push(median(rates));
    }
    let slowest = saturating.iter().copied().fold(f64::INFINITY, f64::min);
    let table = print_heading("p99 µs at half of the saturating rate", contenders)?;
    for &name in cases {
        let measure = async |index: usize| {
            let rate = if name == P99_OWN {
                saturating[index]
            } else {
                slowest
            };
            contenders[index].measure_p99(&load, rate / 2.0).await
        };
        rows.push(table.print_row(name, measure).await?);
    }
    Ok(rows)
}

fn print_heading(title: &str, contenders: &[Contender]) -> anyhow::Result<Table> {
    let names = contenders.iter().map(|it| it.name).collect();
    Table::print_heading(&format!("Ordinary loads: {title}"), names)
}
