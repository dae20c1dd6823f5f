//! Reads the state of a proxy, an Envoy or a controller from its HTTP port.

use cli_core::failure::{Failure, FailureContext, Outcome};
use cli_core::kubernetes::PodPort;
use cli_core::util::http_client::{exchange, exchange_over};
use http::{Method, StatusCode};
use serde_json::Value;

use super::collector::{Collector, Content};

/// A page's path, its file in the report, and its parser.
type Page = (&'static str, &'static str, fn(String) -> Outcome<Content>);

pub(super) const PROXY_PAGES: &[Page] = &[
    ("/status", "status.json", status),
    ("/certificates", "certificates.json", status),
    ("/config", "config.json", document),
    ("/settings", "settings.json", |text| {
        Content::from_yaml(text.as_bytes())
    }),
    METRICS,
];
pub(super) const ENVOY_PAGES: &[Page] = &[("/config_dump?include_eds", "envoy.json", document)];
pub(super) const CONTROLLER_PAGES: &[Page] = &[
    ("/ready", "ready.txt", |text| Ok(Content::Text(text))),
    METRICS,
];
const METRICS: Page = ("/metrics", "metrics.txt", |text| Ok(Content::Text(text)));

/// The location of the port.
pub(super) enum AdminPort<'a> {
    Address(&'a str),
    Pod(PodPort),
}

impl AdminPort<'_> {
    pub(super) async fn collect(&self, collector: &Collector, folder: &str, pages: &[Page]) {
        for (path, file, parse) in pages {
            let content = async { parse(self.get(path).await?) };
            collector
                .collect(&format!("{folder}/{file}"), content)
                .await;
        }
    }

    async fn get(&self, path: &str) -> Outcome<String> {
        let response = match self {
            AdminPort::Address(address) => {
                exchange(address, Method::GET, path, String::new()).await
            }
            AdminPort::Pod(port) => {
                let stream = port
                    .connect()
                    .await
                    .context(format!("cannot reach {port}"))?;
                exchange_over(stream, "localhost", Method::GET, path, String::new()).await
            }
        };
        match response.context("no response")? {
            // With 503, `/ready` gives its reasons.
            (StatusCode::OK | StatusCode::SERVICE_UNAVAILABLE, text) => Ok(text),
            (status, _) => Err(Failure::failed(format!("{path} responded with {status}"))),
        }
    }
}

fn status(text: String) -> Outcome<Content> {
    parse_json(&text).map(Content::Status)
}

fn document(text: String) -> Outcome<Content> {
    parse_json(&text).map(Content::Document)
}

fn parse_json(text: &str) -> Outcome<Value> {
    serde_json::from_str(text).context("cannot parse the response")
}
