//! Envoy's configuration without header values. Envoy forwards `/config_dump` to the agent, which
//! reads the complete page from Envoy's admin socket.

use ::http::{Request, Response, Uri, header};
use anyhow::Context;
use hyper::body::Bytes;
use serde_json::Value;
use std::path::PathBuf;
use std::time::Duration;
use tokio::net::UnixStream;
use tokio::sync::Mutex;
use xds_api::allow_list::hide_request_values;
use xds_api::runtime::http1;

/// Shorter than the 15 s for which Envoy's route waits for the agent.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The dump of an Envoy with a thousand Services. Parsing takes a multiple of this.
const MAX_DUMP_BYTES: usize = 16 << 20;

/// A client for the configuration on Envoy's admin socket.
#[derive(Debug)]
pub(crate) struct EnvoyConfigReader {
    socket: PathBuf,
    /// Limits the memory to that of one dump.
    turn: Mutex<()>,
}

impl EnvoyConfigReader {
    pub(crate) fn new(socket: PathBuf) -> Self {
        Self {
            socket,
            turn: Mutex::new(()),
        }
    }

    /// Returns the part of the configuration that the query of `target` selects.
    pub(super) async fn read(&self, target: &Uri) -> anyhow::Result<Value> {
        let _turn = self.turn.lock().await;
        let response = tokio::time::timeout(TIMEOUT, self.fetch(target)).await??;
        anyhow::ensure!(
            response.status().is_success(),
            "Envoy returned HTTP status {}",
            response.status()
        );
        let mut config = serde_json::from_slice(response.body())?;
        hide_request_values(&mut config);
        Ok(config)
    }

    async fn fetch(&self, target: &Uri) -> anyhow::Result<Response<Bytes>> {
        let connected = UnixStream::connect(&self.socket).await;
        let stream =
            connected.with_context(|| format!("cannot connect to {}", self.socket.display()))?;
        let request = Request::get(target).header(header::HOST, "envoy");
        Ok(http1::exchange(stream, request.body(Bytes::new())?, MAX_DUMP_BYTES).await?)
    }
}
