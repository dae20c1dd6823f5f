//! A controller whose clock is wrong.
//!
//! Linux has one real-time clock for all processes, and libfaketime cannot load into static
//! binaries. So a relay in front of a real controller changes the time that it reports.

use std::path::{Path, PathBuf};

use http::header::{DATE, HeaderValue};
use hyper::service::service_fn;
use hyper::{client, server};
use hyper_util::rt::{TokioExecutor, TokioIo};
use maille_tests::check::Checker;
use maille_tests::cluster::Cluster;
use tokio::net::{UnixListener, UnixStream};
use tokio::task::JoinSet;

const WRONG_TIME: &str = "Wed, 01 Jan 2020 00:00:00 GMT";

async fn relay(listener: UnixListener, controller: &Path) -> anyhow::Result<()> {
    let mut connections = JoinSet::new();
    loop {
        let (accepted, _) = listener.accept().await?;
        connections.spawn(forward(accepted, controller.to_owned()));
    }
}

async fn forward(accepted: UnixStream, controller: PathBuf) -> anyhow::Result<()> {
    let upstream = TokioIo::new(UnixStream::connect(controller).await?);
    let (sender, upstream) = client::conn::http2::handshake(TokioExecutor::new(), upstream).await?;
    let service = service_fn(move |request| {
        let response = sender.clone().send_request(request);
        async move {
            let mut response = response.await?;
            let time = HeaderValue::from_static(WRONG_TIME);
            response.headers_mut().insert(DATE, time);
            Ok::<_, hyper::Error>(response)
        }
    });
    let builder = server::conn::http2::Builder::new(TokioExecutor::new());
    let downstream = builder.serve_connection(TokioIo::new(accepted), service);
    tokio::try_join!(upstream, downstream)?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_controller_clock_is_reported() -> anyhow::Result<()> {
    let cluster = Cluster::bootstrap(1).await?;
    let direct = cluster.controllers[0].data_dir().join("admin.sock");
    Checker::new("--socket", &direct).passes("clocks").await?;

    let relayed = cluster.path().join("relay.sock");
    let listener = UnixListener::bind(&relayed)?;
    let check = Checker::new("--socket", &relayed);
    tokio::select! {
        failed = relay(listener, &direct) => failed,
        report = check.warns("clocks", &["c1 (-", "NTP"]) => report.map(drop),
    }
}
