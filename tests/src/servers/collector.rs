//! A real OpenTelemetry Collector, which writes the spans that it receives to a file.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use crate::binaries::peer;
use crate::ports;
use crate::process::Process;

/// A running Collector. Dropping it stops the process.
#[derive(Debug)]
pub struct Collector {
    /// The OTLP/gRPC port.
    pub address: SocketAddr,
    /// The OTLP/HTTP port.
    pub http_address: SocketAddr,
    pub process: Process,
    output: PathBuf,
}

/// A span as the Collector received it. IDs are hexadecimal.
#[derive(Debug, Clone)]
pub struct CollectedSpan {
    pub trace_id: String,
    pub span_id: String,
    /// Empty for the root of a trace.
    pub parent_id: String,
    pub name: String,
    /// `server`, `client` or `internal`.
    pub kind: &'static str,
    pub is_error: bool,
    pub trace_state: String,
    pub flags: u64,
    /// The attributes of the span and of its resource, as text.
    pub attributes: BTreeMap<String, String>,
}

impl Collector {
    /// Starts a Collector with its files in `directory`, without waiting until it listens.
    pub fn start(directory: &Path) -> anyhow::Result<Collector> {
        let (address, output) = (ports::free(), directory.join("spans.json"));
        let http_address = ports::free();
        let config = json!({
            "receivers": {"otlp": {"protocols": {"grpc": {"endpoint": address}, "http": {"endpoint": http_address}}}},
            "exporters": {"file": {"path": output, "flush_interval": "100ms"}},
            "service": {
                // The Collector's own metrics would use a fixed port.
                "telemetry": {"metrics": {"level": "none"}},
                "pipelines": {"traces": {"receivers": ["otlp"], "exporters": ["file"]}},
            },
        });
        let path = directory.join("collector.yaml");
        std::fs::write(&path, format!("{config:#}\n"))?;
        let program = peer("otel-collector", "otel-collector");
        let arguments = [format!("--config=file:{}", path.display())];
        let process = Process::start("collector", directory, &program, &arguments)?;
        Ok(Collector {
            address,
            http_address,
            process,
            output,
        })
    }

    /// Returns the spans received so far. Fails if the Collector has exited.
    pub fn spans(&mut self) -> anyhow::Result<Vec<CollectedSpan>> {
        self.process.ensure_alive()?;
        let written = std::fs::read_to_string(&self.output).unwrap_or_default();
        // The last line may be incomplete.
        let (complete, _) = written.rsplit_once('\n').unwrap_or_default();
        let mut spans = Vec::new();
        for line in complete.lines() {
            let export: Value = serde_json::from_str(line)?;
            for batch in items(&export["resourceSpans"]) {
                let scopes = items(&batch["scopeSpans"]);
                let found = scopes.flat_map(|scope| items(&scope["spans"]));
                spans.extend(found.map(|span| CollectedSpan::parse(&batch["resource"], span)));
            }
        }
        Ok(spans)
    }
}

impl CollectedSpan {
    /// Reads OTLP's JSON encoding.
    fn parse(resource: &Value, span: &Value) -> CollectedSpan {
        let attributes = items(&resource["attributes"]).chain(items(&span["attributes"]));
        let attribute = |entry: &Value| {
            // The encoding has integers as strings too.
            let value = text(&entry["value"]["stringValue"]) + &text(&entry["value"]["intValue"]);
            (text(&entry["key"]), value)
        };
        CollectedSpan {
            trace_id: text(&span["traceId"]),
            span_id: text(&span["spanId"]),
            parent_id: text(&span["parentSpanId"]),
            name: text(&span["name"]),
            kind: match span["kind"].as_u64() {
                Some(2) => "server",
                Some(3) => "client",
                _ => "internal",
            },
            is_error: span["status"]["code"] == 2,
            trace_state: text(&span["traceState"]),
            flags: span["flags"].as_u64().unwrap_or_default(),
            attributes: attributes.map(attribute).collect(),
        }
    }

    /// Returns an attribute, or an empty string.
    pub fn attribute(&self, key: &str) -> &str {
        self.attributes.get(key).map_or("", String::as_str)
    }

    /// Returns the name of the application that the span belongs to.
    pub fn service(&self) -> &str {
        self.attribute("service.name")
    }
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}
