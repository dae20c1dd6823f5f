//! Logging to stderr, with a filter that can be changed at run time.

use std::error::Error;
use std::io::IsTerminal;

use serde::{Deserialize, Serialize};
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::fmt::format::{DefaultFields, Format};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Layer, Registry, fmt, reload};
use xds_api::log_filter::{self, LogFilterError};
use xds_api::runtime::stderr::{self, Stderr};

/// The format of log lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// Human-readable text.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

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

/// A program's rules for reading a log filter. The default leaves the filter as it is.
#[derive(Debug, Clone, Copy, Default)]
pub struct FilterRules {
    /// The libraries that log only errors, unless the filter names them.
    pub quiet_libraries: &'static [&'static str],
    /// Whether the field values of a span filter are literal text instead of regexes.
    pub has_literal_values: bool,
}

impl FilterRules {
    /// Validates a level or a filter, and returns it with the level names of `tracing`.
    pub fn check(self, level: &str) -> Result<String, LogError> {
        self.parse(level)?;
        Ok(log_filter::normalize(level)?)
    }

    fn parse(self, level: &str) -> Result<EnvFilter, LogError> {
        let mut directives = log_filter::normalize(level)?;
        for library in self.quiet_libraries {
            if !level.contains(library) {
                directives.push_str(&format!(",{library}=error"));
            }
        }
        let builder = EnvFilter::builder().with_regex(!self.has_literal_values);
        builder.parse(directives).map_err(|source| LogError::Level {
            level: level.to_owned(),
            source,
        })
    }
}

/// A handle to the log filter. Cheap to clone.
#[derive(Debug, Clone)]
pub struct LogLevel {
    filter: reload::Handle<EnvFilter, Registry>,
    rules: FilterRules,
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
        let filter = self.rules.parse(level)?;
        self.filter.reload(filter).map_err(LogError::Reload)
    }
}

/// Starts logging to stderr, because stdout is for command output. Logging never blocks on a slow
/// reader.
pub fn start(level: &str, format: LogFormat, rules: FilterRules) -> Result<LogLevel, LogError> {
    let (layer, filter) = reload::Layer::new(rules.parse(level)?);
    let lines = line_layer(|| Stderr);
    let lines = match format {
        LogFormat::Text => lines.with_ansi(std::io::stderr().is_terminal()).boxed(),
        LogFormat::Json => lines.json().flatten_event(true).boxed(),
    };
    tracing_subscriber::registry()
        .with(layer)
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
    Ok(LogLevel { filter, rules })
}

/// Returns a layer that silently drops unwritable lines. The library would report them on stderr,
/// and panic if that is closed.
fn line_layer<S, W>(writer: W) -> fmt::Layer<S, DefaultFields, Format, W>
where
    W: for<'writer> MakeWriter<'writer> + 'static,
{
    fmt::layer().with_writer(writer).log_internal_errors(false)
}

/// Formats an error and its sources on one line, omitting repeated messages. Libraries often put
/// the useful detail in the last source.
pub fn error_chain(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        let message = error.to_string();
        if !text.contains(&message) {
            text = format!("{text}: {message}");
        }
        cause = error.source();
    }
    text
}

#[cfg(any(test, feature = "testing"))]
impl LogLevel {
    /// Creates a handle that controls no output. Leaks the filter, which must outlive the handle.
    pub fn for_test() -> Self {
        let rules = FilterRules::default();
        let (layer, filter) = reload::Layer::new(rules.parse("info").expect("a valid filter"));
        Box::leak(Box::new(tracing_subscriber::registry().with(layer)));
        Self { filter, rules }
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
    fn a_quiet_library_logs_only_errors_unless_the_filter_names_it() {
        let rules = FilterRules {
            quiet_libraries: &["openraft"],
            ..FilterRules::default()
        };
        let is_quiet = |level| {
            rules
                .parse(level)
                .unwrap()
                .to_string()
                .contains("openraft=error")
        };
        assert!(is_quiet("info"));
        assert!(!is_quiet("info,openraft=debug"));
    }

    #[test]
    fn an_invalid_level_is_rejected_with_an_example() {
        for invalid in ["info,=,", "info, é=debug", "info,[span", "verbose"] {
            let error = FilterRules::default()
                .check(invalid)
                .unwrap_err()
                .to_string();
            assert!(
                error.contains("`info`") && error.contains("a filter such as"),
                "{error}"
            );
        }
    }

    #[test]
    fn error_chain_includes_each_source_once() {
        #[derive(Debug, thiserror::Error)]
        #[error("cannot read the key")]
        struct ReadError(#[source] std::io::Error);
        #[derive(Debug, thiserror::Error)]
        #[error("not kept: {0}")]
        struct StoreFailure(#[source] ReadError);

        let error = StoreFailure(ReadError(std::io::Error::other("no permission")));
        assert_eq!(
            error_chain(&error),
            "not kept: cannot read the key: no permission"
        );
    }

    #[test]
    fn unwritable_line_is_dropped_silently() {
        struct Unwritable;
        impl std::fmt::Debug for Unwritable {
            fn fmt(&self, _: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                Err(std::fmt::Error)
            }
        }
        let bytes_logged = |emit: fn()| {
            let file = tempfile::tempfile().unwrap();
            let lines = line_layer(file.try_clone().unwrap());
            tracing::subscriber::with_default(tracing_subscriber::registry().with(lines), emit);
            file.metadata().unwrap().len()
        };
        assert_ne!(bytes_logged(|| tracing::info!("a line")), 0);
        assert_eq!(bytes_logged(|| tracing::info!(text = ?Unwritable)), 0);
    }
}
