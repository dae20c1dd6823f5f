//! `maille dashboard`: a web UI that the CLI serves on loopback, with the user's own permissions.
//!
//! Pages are rendered here, by templates that escape all text. One script refreshes them and adds
//! zooming and the live tap. The browser loads nothing from anywhere else.

mod access;
mod location;
mod source;
mod health;
mod widgets;
mod calls;
mod outages;
mod changes;
mod problems;
mod chart;
mod frame;
mod graph;
mod pages;
mod taps;
mod server;

use std::net::{Ipv4Addr, SocketAddr};

use cli_core::args::connection::{ControllerArgs, KubernetesArgs};
use cli_core::cluster::Cluster;
use cli_core::failure::{Failure, FailureContext, Outcome};
use cli_core::printer::{eprint, print_data};
use cli_core::traffic;
use cli_core::util::signals::ShutdownSignals;
use futures_util::future::LocalBoxFuture;
use tokio::net::TcpListener;
use tokio::signal::unix::SignalKind;
use xds_api::maille::v1::TrafficSelector;

use access::Token;
use server::Server;
use source::Source;

/// A dashboard that is bound to its port.
#[expect(missing_debug_implementations, reason = "contains the secret token")]
pub struct Dashboard {
    listener: TcpListener,
    address: SocketAddr,
    token: Token,
    source: Source,
}

impl Dashboard {
    /// Listens on a loopback port, or on a free one if `port` is 0.
    pub async fn bind(port: u16, cluster: Cluster) -> Outcome<Self> {
        let bound = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).await;
        let listener = bound.map_err(|error| {
            Failure::failed(format!("cannot listen on 127.0.0.1:{port}"))
                .caused_by(error)
                .hint("choose another port with --port, or omit it to use a free one")
        })?;
        Ok(Self {
            address: listener
                .local_addr()
                .context("cannot read the dashboard's address")?,
            listener,
            token: Token::random(),
            source: Source::new(cluster),
        })
    }

    /// Returns the URL, which contains the secret token.
    pub fn url(&self) -> String {
        format!("http://{}/{}/", self.address, self.token)
    }

    /// Serves until it is dropped.
    pub fn serve(self) -> LocalBoxFuture<'static, Outcome> {
        // Boxed, so that the future is compiled in this crate and not in each caller's.
        Box::pin(async move {
            Server::new(self.token, self.source)
                .accept(self.listener)
                .await
        })
    }
}

/// Serves the dashboard until Ctrl-C.
pub async fn run(port: u16, options: &ControllerArgs, kubernetes: &KubernetesArgs) -> Outcome {
    let cluster = Cluster::open(options, kubernetes).await?;
    // Report a missing permission here, and not first in the browser. No workload has this name.
    let nothing = TrafficSelector {
        name: "-".to_owned(),
        ..TrafficSelector::default()
    };
    traffic::workloads(&cluster, &nothing).await?;
    let mut dashboard = Dashboard::bind(port, cluster).await?;
    dashboard.source.reopen_with(options, kubernetes);
    let mut signals = ShutdownSignals::new(&[SignalKind::interrupt(), SignalKind::terminate()])?;
    print_data(&format!("{}\n", dashboard.url()))?;
    eprint(
        "open this URL in a browser, and keep it secret: it grants your permissions; press Ctrl-C to stop",
    );
    tokio::select! {
        result = dashboard.serve() => result,
        () = signals.recv() => Ok(()),
    }
}
