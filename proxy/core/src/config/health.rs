//! Health check configuration for a port.

use super::values::duration_text;
use http::uri::Authority;
use maille_process::config::FieldReader;
use serde::Serialize;
use std::ops::RangeInclusive;
use std::time::Duration;

/// A shorter interval adds load, and a longer one misses failures.
const INTERVAL: RangeInclusive<Duration> = Duration::from_millis(100)..=Duration::from_secs(300);
const TIMEOUT: RangeInclusive<Duration> = Duration::from_millis(10)..=Duration::from_secs(60);
/// A higher threshold would mask failures.
const THRESHOLD: RangeInclusive<u32> = 1..=20;
/// A longer command belongs in a script.
const MAX_COMMAND_ARGS: usize = 64;
/// Longer than any realistic gRPC service name.
const MAX_SERVICE_LEN: usize = 256;
/// The probe kinds, in the order in which a conflict error lists them.
const PROBE_KINDS: [&str; 4] = ["http", "grpc", "exec", "tcp"];

/// A port's health check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct HealthCheck {
    /// The probe to run.
    #[serde(flatten)]
    pub probe: HealthProbe,
    /// The port to probe instead of the application's.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub port: Option<u16>,
    /// Whether to use TLS. The server's certificate is not verified.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub tls: bool,
    /// The time between checks. Capped at one second while the application is not serving.
    #[serde(serialize_with = "duration_text")]
    pub interval: Duration,
    /// The timeout of one check.
    #[serde(serialize_with = "duration_text")]
    pub timeout: Duration,
    /// Consecutive successes needed to become healthy.
    pub healthy_after: u32,
    /// Consecutive failures needed to become unhealthy.
    pub unhealthy_after: u32,
}

/// A health probe and its success condition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum HealthProbe {
    /// A TCP connection is accepted.
    Tcp {},
    /// `GET path` returns a status from 200 to 399.
    Http {
        /// Starts with `/`.
        path: String,
        /// The `Host` header and the TLS server name. Defaults to the address.
        #[serde(skip_serializing_if = "Option::is_none")]
        host: Option<String>,
    },
    /// `grpc.health.v1.Health/Check` returns `SERVING`.
    Grpc {
        /// The service to check. Empty means the whole server.
        service: String,
    },
    /// A command exits with code 0.
    Exec {
        /// The program and its arguments, run without a shell.
        command: Vec<String>,
    },
}

impl HealthCheck {
    pub(super) fn read(mut fields: FieldReader) -> Self {
        let probe = HealthProbe::read(&mut fields);
        let port = fields.number("port", super::workload::PORT);
        let tls = fields.boolean("tls").unwrap_or_default();
        if matches!(probe, HealthProbe::Exec { .. }) && (tls || port.is_some()) {
            fields.error("exec", "cannot be combined with port or tls; remove those");
        }
        let interval = fields.duration("interval", INTERVAL);
        let interval = interval.unwrap_or(Duration::from_secs(5));
        let timeout = fields.duration("timeout", TIMEOUT);
        let timeout = timeout.unwrap_or(interval.min(Duration::from_secs(1)));
        let healthy_after = fields.number("healthyAfter", THRESHOLD).unwrap_or(1);
        let unhealthy_after = fields.number("unhealthyAfter", THRESHOLD).unwrap_or(3);
        fields.finish();
        Self {
            probe,
            port,
            tls,
            interval,
            timeout,
            healthy_after,
            unhealthy_after,
        }
    }
}

impl HealthProbe {
    /// Reads the probe, defaulting to TCP. Parses every kind, so that all errors are reported.
    fn read(fields: &mut FieldReader) -> Self {
        fields.at_most_one_of(&PROBE_KINDS);
        let http = fields.optional_mapping("http").map(read_http);
        let grpc = fields.optional_mapping("grpc").map(read_grpc);
        let exec = fields.optional_mapping("exec").map(read_exec);
        fields.mapping("tcp").finish();
        http.or(grpc).or(exec).unwrap_or(Self::Tcp {})
    }
}

fn read_http(mut fields: FieldReader) -> HealthProbe {
    let path = fields.string("path").unwrap_or_else(|| "/".to_owned());
    if !path.starts_with('/') || !path.bytes().all(|byte| byte.is_ascii_graphic()) {
        let text = format!("{path:?}: must start with / and be plain ASCII");
        fields.error("path", text);
    }
    let host: Option<Authority> = fields.string("host");
    fields.finish();
    HealthProbe::Http {
        path,
        host: host.as_ref().map(Authority::to_string),
    }
}

fn read_grpc(mut fields: FieldReader) -> HealthProbe {
    let service = fields.string::<String>("service").unwrap_or_default();
    if service.len() > MAX_SERVICE_LEN || !service.bytes().all(|byte| byte.is_ascii_graphic()) {
        let text = format!("{service:?}: must be plain ASCII of at most {MAX_SERVICE_LEN} bytes");
        fields.error("service", text);
    }
    fields.finish();
    HealthProbe::Grpc { service }
}

fn read_exec(mut fields: FieldReader) -> HealthProbe {
    let command: Vec<String> = fields.strings("command").unwrap_or_default();
    validate_command(&fields, &command);
    fields.finish();
    HealthProbe::Exec { command }
}

fn validate_command(fields: &FieldReader, command: &[String]) {
    let program = command.first().map_or("", String::as_str);
    let entries = command.len();
    if program.is_empty() {
        fields.error("command", "must be a program followed by its arguments");
    }
    if program.contains('/') && !program.starts_with('/') {
        let text = "must be an absolute path, or a name to look up in PATH";
        fields.error("command", format!("{program:?}: {text}"));
    }
    if entries == 1 && program.contains(' ') {
        let text = "must be a list with one entry per argument; the command is not run by a shell";
        fields.error("command", format!("{program:?}: {text}"));
    }
    if entries > MAX_COMMAND_ARGS {
        let text = format!("has {entries} entries; the limit is {MAX_COMMAND_ARGS}");
        fields.error("command", text);
    }
    if command.iter().any(|arg| arg.contains('\0')) {
        fields.error("command", "must not contain a NUL byte");
    }
}
