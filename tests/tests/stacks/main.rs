//! Real HTTP stacks with slow readers, slow writers and bursts: a transfer that completes on a
//! direct connection also completes through the mesh, with the same bytes.
//!
//! Each test runs one server against all clients at once. `tests/peers/http-stacks` has the
//! programs.

mod server;
mod client;
mod transfers;
mod testbed;

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::ensure;

use client::Client;
use server::{Server, Stack};
use testbed::Testbed;
use transfers::{TRANSFERS, Workload};

/// The limit on starting a program, and on a change of the mesh.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The transfers of each client that may fail without the mesh. A stack may have faults of its own.
const MAX_DIRECT_FAILURES: usize = 2;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Version {
    Http1,
    Http2,
}

#[tokio::test]
async fn tomcat() -> anyhow::Result<()> {
    check(Stack::Tomcat).await
}

#[tokio::test]
async fn jetty() -> anyhow::Result<()> {
    check(Stack::Jetty).await
}

#[tokio::test]
async fn go() -> anyhow::Result<()> {
    check(Stack::Go).await
}

#[tokio::test]
async fn node() -> anyhow::Result<()> {
    check(Stack::Node).await
}

#[tokio::test]
async fn gunicorn() -> anyhow::Result<()> {
    check(Stack::Gunicorn).await
}

#[tokio::test]
async fn apache_prefork() -> anyhow::Result<()> {
    check(Stack::Apache).await
}

#[tokio::test]
async fn nginx() -> anyhow::Result<()> {
    check(Stack::Nginx).await
}

async fn check(stack: Stack) -> anyhow::Result<()> {
    let workload = Workload::create()?;
    let server = Server::start(stack, workload.served()).await?;
    let result = compare(&server, &workload).await;
    if result.is_err() {
        eprintln!("{}", server.process.tail());
    }
    // Killing a server would leave its worker processes.
    server.process.stop(TIMEOUT).await?;
    result
}

async fn compare(server: &Server, workload: &Workload) -> anyhow::Result<()> {
    let mut excused = BTreeSet::new();
    for &(version, address) in &server.ports {
        for failure in workload
            .run(&client::Target::plain(version, address))
            .await?
        {
            eprintln!("directly, with {version:?}: {failure}");
            excused.insert((failure.client, failure.transfer));
        }
    }
    for client in Client::ALL {
        let count = excused.iter().filter(|(other, _)| *other == client).count();
        ensure!(
            count <= MAX_DIRECT_FAILURES,
            "{count} of {client:?}'s {} transfers fail without the mesh, which proves too little",
            TRANSFERS.len()
        );
    }

    let mut testbed = Testbed::start(server).await?;
    let mut differences = Vec::new();
    for (route, target) in &testbed.routes {
        for failure in workload.run(target).await? {
            if !excused.contains(&(failure.client, failure.transfer)) {
                differences.push(format!("{route:?}: {failure}"));
            }
        }
    }
    testbed.ensure_alive()?;
    ensure!(
        differences.is_empty(),
        "these transfers fail only in the mesh:\n{}",
        differences.join("\n")
    );
    Ok(())
}
