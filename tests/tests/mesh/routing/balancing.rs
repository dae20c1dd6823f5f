//! Load balancing algorithms and circuit breakers of `TrafficPolicy`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use futures_util::future::try_join_all;
use maille_tests::mesh::{Mesh, await_ok, object, policy, send_line, service};
use maille_tests::sidecar::SidecarKind;
use maille_tests::{opaque, wait};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use super::outlier_ejection::{count_by_server, start_pool, wait_for_all_servers};
use super::timeouts::full_listener;

/// Admitted requests arrive within milliseconds.
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(10);
/// A slow first response needs several periods of `peakEwma` to decay.
const PEAK_TIMEOUT: Duration = Duration::from_secs(60);

for_each_kind!(
    each_algorithm_distributes_as_specified,
    requests_above_the_limit_are_rejected,
);

async fn each_algorithm_distributes_as_specified(kinds: [SidecarKind; 2]) -> anyhow::Result<()> {
    let mut mesh = start_pool(kinds).await?;
    let algorithms = [
        "peakEwma",
        "leastRequest",
        "roundRobin",
        "ringHash",
        "maglev",
    ];
    let names: Vec<String> = algorithms.iter().map(|name| name.to_lowercase()).collect();
    let services: Vec<(&str, &str)> = names.iter().map(|name| (name.as_str(), "pool")).collect();
    let listeners = mesh.add_services("http", &services).await?;
    let balancer = |algorithm: &str| match algorithm {
        "ringHash" | "maglev" => json!({"balancer": {"type": algorithm, "hashHeader": "x-user"}}),
        "leastRequest" => json!({"balancer": {"type": algorithm, "slowStart": "2s"}}),
        _ => json!({"balancer": {"type": algorithm}}),
    };
    let policies: Vec<String> = names
        .iter()
        .zip(algorithms)
        .map(|(name, algorithm)| policy(name, &balancer(algorithm)))
        .collect();
    mesh.apply(&policies.join("\n---\n")).await?;
    let by_client = mesh.add_service("by-client", "pool").await?;
    let by_address = json!({"balancer": {"type": "maglev"}});
    mesh.apply(&policy("by-client", &by_address)).await?;
    let counts = count_by_server(by_client, "GET /", 20).await?;
    ensure!(counts.len() == 1, "one client address reached {counts:?}");
    // A Kubernetes Service's session affinity has the same effect.
    let sticky = mesh.add_service("kept", "pool").await?;
    let mut service = service("kept", "pool", "http");
    service["spec"]["sessionAffinity"] = "ClientIP".into();
    mesh.apply(&format!("{service:#}")).await?;
    let counts = count_by_server(sticky, "GET /", 20).await?;
    ensure!(counts.len() == 1, "one client address reached {counts:?}");
    for (algorithm, listen) in algorithms.iter().zip(&listeners) {
        await_ok(*listen).await?;
        let hashes = matches!(*algorithm, "ringHash" | "maglev");
        if hashes {
            check_consistent_hashing(*listen).await?;
        } else if *algorithm == "peakEwma" {
            // Sequential requests would all go to the quickest servers.
            let mut servers = BTreeSet::new();
            wait::until("all servers get requests", PEAK_TIMEOUT, async || {
                let clients =
                    (0..30).map(|_| count_by_server(*listen, "GET / x-reply-delay=10", 3));
                let counts = try_join_all(clients).await?;
                servers.extend(counts.into_iter().flat_map(BTreeMap::into_keys));
                ensure!(servers.iter().eq(["one", "three", "two"]), "{servers:?}");
                Ok(())
            })
            .await?;
        } else {
            wait_for_all_servers(*listen).await?;
            let counts = count_by_server(*listen, "GET / x-reply-delay=10", 90).await?;
            let min = if *algorithm == "roundRobin" { 29 } else { 5 };
            ensure!(
                counts.len() == 3 && counts.values().all(|count| *count >= min),
                "{algorithm}: {counts:?}"
            );
        }
    }
    Ok(())
}

/// Checks that one hash key always reaches one server, and that many keys reach all servers.
pub(crate) async fn check_consistent_hashing(listen: SocketAddr) -> anyhow::Result<()> {
    let mut owners = BTreeMap::new();
    for user in 0..40 {
        let line = format!("GET / x-user=user-{user}");
        let counts = count_by_server(listen, &line, 3).await?;
        ensure!(counts.len() == 1, "user {user} reached {counts:?}");
        owners.extend(counts);
    }
    ensure!(owners.len() == 3, "40 users reached only {owners:?}");
    Ok(())
}

async fn requests_above_the_limit_are_rejected(kinds: [SidecarKind; 2]) -> anyhow::Result<()> {
    let mut mesh = Mesh::start_with_kinds(kinds, "http", &["one"]).await?;
    let cases: [(&str, Value, u32); 2] = [
        ("few-requests", json!({"limits": {"maxRequests": 3}}), 3),
        ("many-requests", json!({"limits": {"maxRequests": 100}}), 12),
    ];
    for (name, limits, allowed) in cases {
        let listen = mesh.add_service(name, "one").await?;
        mesh.apply(&policy(name, &limits)).await?;
        // Admitted requests stay in flight until the others have been rejected.
        let application = mesh.application("one");
        application.hold(true);
        let mut calls = JoinSet::new();
        for _ in 0..12 {
            let line = format!("GET / x-key={name}");
            calls.spawn(async move { send_line(listen, &line).await });
        }
        let mut statuses: BTreeMap<u16, u32> = BTreeMap::new();
        for _ in allowed..12 {
            let call = calls.join_next().await.context("no request is left")?;
            *statuses.entry(call??.status).or_default() += 1;
        }
        wait::until(
            "the admitted requests arrive",
            ARRIVAL_TIMEOUT,
            async || {
                let arrived = application.attempts(name);
                wait::ensure(arrived == u64::from(allowed), format!("{arrived} arrived"))
            },
        )
        .await?;
        application.hold(false);
        while let Some(call) = calls.join_next().await {
            *statuses.entry(call??.status).or_default() += 1;
        }
        let succeeded = statuses.get(&200).copied().unwrap_or_default();
        let rejected = statuses.get(&503).copied().unwrap_or_default();
        ensure!(
            succeeded == allowed && rejected == 12 - allowed,
            "{name}: {statuses:?}"
        );
    }
    Ok(())
}

/// Starts an echo server and returns its Workload, which has no sidecar.
async fn echo(name: &str) -> anyhow::Result<String> {
    let listening = opaque::serve(|mut stream| async move {
        let (mut reader, mut writer) = stream.split();
        tokio::io::copy(&mut reader, &mut writer).await.ok();
    });
    Ok(workload(name, listening.await?))
}

/// Returns a plaintext Workload whose `app` label is its name.
fn workload(name: &str, address: SocketAddr) -> String {
    let spec =
        json!({"addresses": [address.ip()], "ports": [{"name": "main", "port": address.port()}]});
    labelled("Workload", name, &spec)
}

fn labelled(kind: &str, name: &str, spec: &Value) -> String {
    object(kind, name, spec).replace(
        &format!("\"name\": \"{name}\","),
        &format!("\"name\": \"{name}\", \"labels\": {{\"app\": \"{name}\"}},"),
    )
}

fn service_for(name: &str, protocol: &str) -> String {
    let port = json!({"name": "main", "port": 80, "targetPort": "main", "appProtocol": protocol});
    object(
        "Service",
        name,
        &json!({"selector": {"app": name}, "ports": [port]}),
    )
}

/// Opens a connection and checks that it echoes.
async fn connect_and_echo(listen: SocketAddr) -> anyhow::Result<TcpStream> {
    let mut stream = TcpStream::connect(listen).await?;
    stream.write_all(b"hello").await?;
    let mut echoed = [0; 5];
    stream.read_exact(&mut echoed).await?;
    ensure!(&echoed == b"hello");
    Ok(stream)
}

#[tokio::test(flavor = "multi_thread")]
async fn connections_above_the_limit_are_reset_until_one_closes() -> anyhow::Result<()> {
    let mut mesh = Mesh::start("http", &[]).await?;
    let listen = mesh.add_services("tcp", &[("echo", "echo")]).await?[0];
    let limits = policy("echo", &json!({"limits": {"maxConnections": 2}}));
    mesh.apply(&[echo("echo").await?, service_for("echo", "tcp"), limits].join("\n---\n"))
        .await?;
    let first = connect_and_echo(listen).await?;
    let second = connect_and_echo(listen).await?;
    ensure!(
        connect_and_echo(listen).await.is_err(),
        "a third connection was accepted"
    );
    drop(first);
    let reconnect = wait::until(
        "a new connection is accepted",
        Duration::from_secs(5),
        async || connect_and_echo(listen).await,
    );
    let third = reconnect.await?;
    drop((second, third));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn pending_requests_above_the_limit_are_rejected_immediately() -> anyhow::Result<()> {
    let mut mesh = Mesh::start("http", &[]).await?;
    let (_listener, _fill, address) = full_listener();
    let listen = mesh.add_services("http", &[("deaf", "deaf")]).await?[0];
    let spec = json!({"limits": {"maxPendingRequests": 2}, "connectTimeout": "3s"});
    let documents = [
        workload("deaf", address),
        service_for("deaf", "http"),
        policy("deaf", &spec),
    ];
    mesh.apply(&documents.join("\n---\n")).await?;
    let start = Instant::now();
    let mut calls = JoinSet::new();
    for _ in 0..6 {
        calls.spawn(async move { send_line(listen, "GET /").await });
    }
    let mut errors: BTreeMap<String, u32> = BTreeMap::new();
    let mut rejected = Duration::ZERO;
    while let Some(call) = calls.join_next().await {
        let error = call??.header("maille-error");
        if error == "overloaded" {
            rejected = start.elapsed();
        }
        *errors.entry(error).or_default() += 1;
    }
    let expected = BTreeMap::from([("connect".to_owned(), 2), ("overloaded".to_owned(), 4)]);
    ensure!(errors == expected, "{errors:?}");
    ensure!(
        rejected < Duration::from_secs(2),
        "rejected after {rejected:?}"
    );
    Ok(())
}
