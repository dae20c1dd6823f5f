//! Proxy benchmark: CPU time and latency of requests through sidecars over mTLS, alternating with a
//! bare relay, Envoy and HAProxy in one run. It then counts instructions, allocations and system
//! calls, and measures the optional features. Run it with `make bench ARGS=proxies`.
//!
//! [`comparison`] lists the variables. `CASES` also accepts `counts` and `features`.
#![allow(clippy::print_stdout, reason = "a benchmark prints its results")]

use std::net::SocketAddr;
use std::path::Path;

use maille_tests::backend::{self, Backend};
use maille_tests::{opaque, proc_stats};

use crate::cases::Case;
use crate::comparison::contender::Contender;
use crate::comparison::ordinary;
use crate::comparison::policy::RoutePolicy;
use crate::comparison::settings::{self, Build, is_case_selected, is_selected};
use crate::comparison::table::{CPU_TITLE, LOAD_DURATION, Sample, Table, WARM_UP};
use crate::pair::{Addresses, ProxyPair};

mod cases;
mod certificates;
#[path = "../comparison/mod.rs"]
mod comparison;
mod counts;
mod envoy;
mod features;
mod haproxy;
mod maille;
mod pair;
mod relay;

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn main() -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    let (_server, backend) = start_backend().await?;
    let mut names = ordinary::case_names(false);
    names.extend(["minimal", "counts", "features"]);
    names.extend(cases::ALL.map(|case| case.name));
    settings::validate("CASES", &names)?;
    settings::validate(
        "PEERS",
        &["relay", "envoy", "envoy-h2", "haproxy", "haproxy-h2"],
    )?;
    settings::print_versions("haproxy", &haproxy::program()).await?;
    proc_stats::raise_open_files()?;
    let directory = directory.path();
    certificates::write(directory)?;

    let mut cases = cases::ALL.to_vec();
    cases.retain(|case| is_case_selected("minimal", case.name));
    if !cases.is_empty() {
        compare_minimal(&cases, directory, backend).await?;
    }
    ordinary::run(directory, &names, async |endpoints, policy| {
        start_contenders(directory, endpoints, policy).await
    })
    .await?;
    if is_selected("CASES", "counts") {
        tokio::task::block_in_place(|| counts::run(directory))?;
    }
    if is_selected("CASES", "features") {
        features::run(directory, backend).await?;
    }
    Ok(())
}

async fn start_backend() -> anyhow::Result<(Backend, Addresses)> {
    let server = Backend::start("bench", "127.0.0.1:0".parse()?).await?;
    let addresses = Addresses {
        http1: server.address(),
        grpc: server.address(),
        tcp: opaque::serve(backend::echo_nonzero).await?,
    };
    Ok((server, addresses))
}

async fn compare_minimal(
    cases: &[Case],
    directory: &Path,
    backend: Addresses,
) -> anyhow::Result<()> {
    let mut meshes = Vec::new();
    for build in Build::selected() {
        let mesh = maille::start_build(&build, &[backend], "").await?;
        println!(
            "{}: ready {:.0} ms after startup, median of {} starts",
            build.name,
            mesh.ready_millis,
            maille::STARTS
        );
        meshes.push(mesh);
    }
    let mut peers = start_peers(directory, &[backend], None)?;
    if is_selected("PEERS", "relay") {
        peers.push(relay::start(directory, backend)?);
    }
    let pairs = Vec::from_iter(meshes.iter().map(|mesh| &mesh.pair).chain(&peers));
    for pair in &pairs {
        let protocols = [cases::HTTP1, cases::GRPC, cases::TCP];
        pair.wait_until_ready(&protocols).await?;
        println!("{:<14} idle RSS {} KiB", pair.name, pair.memory()?);
    }
    let names = pairs.iter().map(|pair| pair.name).collect();
    let table = Table::print_heading(&format!("Minimal loads: {CPU_TITLE}"), names)?;
    for &case in cases {
        let measure = async |index: usize| {
            pairs[index].measure(case, WARM_UP).await?;
            let sample = pairs[index].measure(case, LOAD_DURATION).await?;
            anyhow::Ok(Sample {
                micros: sample.cpu_micros,
                rate: sample.rate,
            })
        };
        table.print_row(case.name, measure).await?;
    }
    Ok(())
}

/// Starts the contenders of the ordinary loads. The bare relay has no load balancing or policy.
async fn start_contenders(
    directory: &Path,
    endpoints: &[SocketAddr],
    policy: Option<&RoutePolicy>,
) -> anyhow::Result<Vec<Contender>> {
    let backends = Vec::from_iter(endpoints.iter().map(|&address| Addresses {
        http1: address,
        grpc: address,
        tcp: address,
    }));
    let policies = policy.map(maille::policy_objects).unwrap_or_default();
    let mut contenders = Vec::new();
    for build in Build::selected() {
        let mesh = maille::start_build(&build, &backends, &policies).await?;
        contenders.push(mesh.pair.into_contender((mesh.sidecars, mesh.cluster)));
    }
    let peers = start_peers(directory, &backends, policy)?;
    contenders.extend(peers.into_iter().map(|pair| pair.into_contender(())));
    Ok(contenders)
}

/// Starts each peer with and without HTTP/2 between its sidecars, since either may be faster.
fn start_peers(
    directory: &Path,
    backends: &[Addresses],
    policy: Option<&RoutePolicy>,
) -> anyhow::Result<Vec<ProxyPair>> {
    let mut pairs = Vec::new();
    for (name, multiplexes) in [("haproxy", false), ("haproxy-h2", true)] {
        if is_selected("PEERS", name) {
            pairs.push(haproxy::start(
                name,
                multiplexes,
                directory,
                backends,
                policy,
            )?);
        }
    }
    for (name, multiplexes) in [("envoy", false), ("envoy-h2", true)] {
        if is_selected("PEERS", name) {
            pairs.push(envoy::start(
                name,
                multiplexes,
                directory,
                backends,
                policy,
            )?);
        }
    }
    Ok(pairs)
}
