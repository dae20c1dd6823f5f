//! Gateway benchmark: CPU for each HTTPS request beside Envoy and nginx, the time until a new route
//! answers, and the memory for many routes. Run it with `make bench ARGS=gateway`, which sets
//! `ENVOY` to Envoy's binary and installs nginx.
#![allow(clippy::print_stdout, reason = "a benchmark prints its results")]

use std::path::PathBuf;

use anyhow::Context;
use maille_tests::backend::Backend;
use maille_tests::gateway::{EdgeClient, TestAuthority};
use maille_tests::mesh::HOST;
use maille_tests::ports;

use crate::cpu::Subject;
use crate::maille::Maille;

mod cpu;
mod maille;
mod peers;
mod routes;

#[tokio::main(flavor = "multi_thread", worker_threads = 2)]
async fn main() -> anyhow::Result<()> {
    let envoy = PathBuf::from(std::env::var_os("ENVOY").context("ENVOY must name Envoy's binary")?);
    let directory = tempfile::tempdir()?;
    let authority = TestAuthority::new("bench root")?;
    let certificate = authority.issue(HOST)?;
    std::fs::write(directory.path().join("tls.crt"), certificate.pem())?;
    std::fs::write(directory.path().join("tls.key"), certificate.key_pem())?;
    let backend = Backend::start("bench", "127.0.0.1:0".parse()?).await?;

    let mut maille = Maille::start(&certificate, backend.address()).await?;
    let (envoy_address, nginx_address) = (ports::free(), ports::free());
    let envoy = peers::start_envoy(&envoy, directory.path(), envoy_address, backend.address())?;
    let nginx = peers::start_nginx(directory.path(), nginx_address, backend.address())?;
    let mut subjects = Vec::new();
    for (process, name, address) in [
        (Some(&envoy), "envoy", envoy_address),
        (Some(&nginx), "nginx", nginx_address),
        (maille.proxy.process.as_ref(), "maille", maille.https),
    ] {
        let process = process.context("the proxy is not running")?;
        let client = EdgeClient::https(address, authority.client_config(None)?);
        let ready = client.await_status("GET /", 200).await;
        ready.with_context(|| process.tail())?;
        let pid = process.pid().with_context(|| process.tail())?;
        subjects.push(Subject { name, client, pid });
    }
    cpu::compare(&subjects).await?;
    drop((envoy, nginx));

    // The buffers of the load must not count as memory for routes.
    maille.proxy.restart().await?;
    maille.proxy.ready().await?;
    routes::measure(&maille).await
}

/// Returns the `q` quantile (0 to 1) of the values.
fn quantile(values: impl IntoIterator<Item = f64>, q: f64) -> f64 {
    let mut values = Vec::from_iter(values);
    values.sort_by(f64::total_cmp);
    values[((values.len() - 1) as f64 * q).round() as usize]
}
