//! Logging, with a level that can be changed at run time.

use crate::config::LogFormat;
use std::io::IsTerminal;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::reload;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Layer, Registry, fmt};
use xds_api::log_filter::{self, LogFilterError};
use xds_api::runtime::stderr::{self, Stderr};

/// The modules that log and have moved, by their released paths, which filters may still use.
const MOVED_MODULES: &[(&str, &str)] = &[
    ("supervise", "util::supervise"),
    ("net", "util::net"),
    ("handover", "util::handover"),
    ("access_log", "telemetry::access_log"),
    ("identity", "control_plane::identity"),
    ("health", "control_plane::health"),
    ("registration", "control_plane::registration"),
    ("tls", "protocol::tls"),
    ("transport", "protocol::transport"),
    ("http", "protocol::http"),
    ("balance", "data_path::balance"),
    ("router", "data_path::router"),
    ("trace_export", "data_path::span_export"),
    ("inbound", "data_path::inbound"),
    ("outbound", "data_path::outbound"),
    ("gateway", "data_path::gateway"),
    ("dns", "servers::dns"),
    ("admin", "servers::admin"),
    ("agent", "servers::agent"),
];
/// The modules that have moved into other crates, with their paths there.
const MOVED_CRATES: &[(&str, &str)] = &[
    ("model", "rules"),
    ("util", "core::util"),
    ("config", "core::config"),
    ("telemetry", "core::telemetry"),
    ("control_plane", "control"),
    ("protocol", "wire"),
    ("data_path", "data_path"),
    ("node", "node"),
];

/// An error in setting up or reconfiguring logging.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    /// The level is not a valid filter.
    #[error(
        "invalid log level `{level}`; use a filter such as `info` or `info,maille_proxy::xds=debug`"
    )]
    Level {
        /// The rejected input.
        level: String,
        /// The parse error.
        source: tracing_subscriber::filter::ParseError,
    },
    /// The filter has a word that is neither a level nor a module path.
    #[error(transparent)]
    Filter(#[from] LogFilterError),
    /// A global subscriber is already installed.
    #[error("logging is already set up in this process")]
    AlreadySet,
    /// The writer thread could not be spawned.
    #[error("cannot start the logging thread")]
    Thread(#[source] std::io::Error),
    /// The subscriber was dropped.
    #[error("cannot change the log level")]
    Reload(#[source] reload::Error),
}

/// A handle to the log filter. Cheap to clone.
#[derive(Debug, Clone)]
pub struct LogLevel {
    filter: reload::Handle<EnvFilter, Registry>,
}

impl LogLevel {
    /// Returns the current filter directives.
    pub fn get(&self) -> Result<String, LogError> {
        self.filter
            .with_current(ToString::to_string)
            .map_err(LogError::Reload)
    }

    /// Replaces the filter directives.
    pub fn set(&self, level: &str) -> Result<(), LogError> {
        let filter = parse(level)?;
        self.filter.reload(filter).map_err(LogError::Reload)
    }
}

fn parse(level: &str) -> Result<EnvFilter, LogError> {
    let filter = log_filter::normalize(level)?;
    let paths = log_filter::with_current_paths(&filter, "maille_proxy", MOVED_MODULES);
    EnvFilter::builder()
        .parse(log_filter::with_current_crates(
            &paths,
            "maille_proxy",
            MOVED_CRATES,
        ))
        .map_err(|source| LogError::Level {
            level: level.to_owned(),
            source,
        })
}

/// Starts logging to stderr, because stdout is for command output. Logging never blocks on a slow
/// reader.
pub fn start(level: &str, format: LogFormat) -> Result<LogLevel, LogError> {
    let (filter, handle) = reload::Layer::new(parse(level)?);
    let lines = fmt::layer().with_writer(|| Stderr);
    let lines = match format {
        LogFormat::Text => lines.with_ansi(std::io::stderr().is_terminal()).boxed(),
        LogFormat::Json => lines.json().flatten_event(true).boxed(),
    };
    tracing_subscriber::registry()
        .with(filter)
        .with(lines)
        .try_init()
        .map_err(|_| LogError::AlreadySet)?;
    stderr::start(|lines| {
        tracing::warn!(
            lines,
            "dropped log lines because standard error was not read fast enough"
        )
    })
    .map_err(LogError::Thread)?;
    Ok(LogLevel { filter: handle })
}

/// Formats an error and its causes on one line.
pub fn describe(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        // Some errors already include their cause in their message.
        let cause_text = cause.to_string();
        if !text.ends_with(&cause_text) {
            text.push_str(": ");
            text.push_str(&cause_text);
        }
        source = cause.source();
    }
    text
}

#[cfg(any(test, feature = "testing"))]
impl LogLevel {
    /// Creates a handle that controls no output. Leaks the filter, which must outlive the handle.
    pub fn for_test() -> Self {
        let filter = parse("info").expect("a valid filter");
        let (filter, handle) = reload::Layer::new(filter);
        let subscriber = tracing_subscriber::registry().with(filter);
        Box::leak(Box::new(subscriber));
        Self { filter: handle }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn the_level_can_be_read_and_changed() {
        let level = LogLevel::for_test();
        assert_eq!(level.get().unwrap(), "info");
        level.set("warn,maille_proxy::xds=debug").unwrap();
        assert_eq!(level.get().unwrap(), "maille_proxy::xds=debug,warn");
        level.set("warning").unwrap();
        level.set("verbose").unwrap_err();
        assert_eq!(level.get().unwrap(), "warn");
    }

    #[test]
    fn the_filters_of_releases_name_the_same_modules() {
        for (released, current) in [
            ("maille_proxy::xds::client", "maille_proxy::xds::client"),
            ("maille_proxy::dns", "maille_proxy::servers::dns"),
            ("maille_proxy::inbound", "maille_proxy_data_path::inbound"),
            ("maille_proxy::data_path", "maille_proxy_data_path"),
            (
                "maille_proxy::control_plane::health",
                "maille_proxy_control::health",
            ),
            ("maille_proxy::telemetry::logging::tests", module_path!()),
        ] {
            let parsed = parse(&format!("{released}=debug")).unwrap();
            assert_eq!(parsed.to_string(), format!("{current}=debug"));
        }
    }

    #[derive(Debug, thiserror::Error)]
    #[error("{text}")]
    struct TestError {
        text: &'static str,
        source: Option<Box<Self>>,
    }

    #[test]
    fn each_cause_is_printed_once() {
        let chain = |text, source: Option<TestError>| TestError {
            text,
            source: source.map(Box::new),
        };
        let cause = chain("it was refused", None);
        let connect = chain("no connection: it was refused", Some(cause));
        let error = chain("nothing is sent", Some(connect));
        assert_eq!(
            describe(&error),
            "nothing is sent: no connection: it was refused"
        );
    }

    #[test]
    fn an_invalid_level_is_rejected_with_an_example() {
        for invalid in ["info,=,", "info,[span"] {
            let cause = parse(invalid).unwrap_err().to_string();
            assert!(cause.contains("a filter such as"), "{cause}");
        }
    }
}
