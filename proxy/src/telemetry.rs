//! What the process tells of itself: the log, whose level can be changed while it runs.

mod log_throttle;

pub use log_throttle::LogThrottle;

use crate::config::LogFormat;
use std::io::IsTerminal;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::reload;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Layer, Registry, fmt};
use xds_api::log_filter::{self, LogFilterError};
use xds_api::stderr::{self, Stderr};

/// The log could not be set up or changed.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    /// The text is no filter.
    #[error(
        "invalid log level `{level}`; use a filter such as `info` or `info,maille_proxy::xds=debug`"
    )]
    Level {
        /// What was given.
        level: String,
        /// What is wrong with it.
        source: tracing_subscriber::filter::ParseError,
    },
    /// The text has a word that is neither a level nor a module path.
    #[error(transparent)]
    Filter(#[from] LogFilterError),
    /// Somebody set the log up before.
    #[error("logging is already set up in this process")]
    AlreadySet,
    /// Nobody would write it.
    #[error("cannot start the logging thread")]
    Thread(#[source] std::io::Error),
    /// The log is gone.
    #[error("cannot change the log level")]
    Reload(#[source] reload::Error),
}

/// The log's level. Cheap to clone.
#[derive(Debug, Clone)]
pub struct LogLevel {
    filter: reload::Handle<EnvFilter, Registry>,
}

impl LogLevel {
    /// The directives in force.
    pub fn get(&self) -> Result<String, LogError> {
        self.filter
            .with_current(ToString::to_string)
            .map_err(LogError::Reload)
    }

    /// Puts other directives in force.
    pub fn set(&self, level: &str) -> Result<(), LogError> {
        let filter = parse(level)?;
        self.filter.reload(filter).map_err(LogError::Reload)
    }
}

fn parse(level: &str) -> Result<EnvFilter, LogError> {
    EnvFilter::builder()
        .parse(log_filter::normalize(level)?)
        .map_err(|source| LogError::Level {
            level: level.to_owned(),
            source,
        })
}

/// Sends the log to standard error: standard output is for what a command was asked for. Nobody who logs waits for its reader.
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

/// An error with its causes, in one line.
pub fn describe(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        // Some causes are told by the error that they caused.
        let cause_text = cause.to_string();
        if !text.ends_with(&cause_text) {
            text.push_str(": ");
            text.push_str(&cause_text);
        }
        source = cause.source();
    }
    text
}

#[cfg(test)]
impl LogLevel {
    /// A level that nobody logs by; the filter must live as long as the handle.
    pub(crate) fn for_test() -> Self {
        let filter = parse("info").expect("a level");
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
