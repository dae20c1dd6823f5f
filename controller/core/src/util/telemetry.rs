//! Logging setup and the metrics registry.

use parking_lot::{Mutex, MutexGuard};
use std::error::Error;
use std::fmt;
use std::sync::Arc;

use prometheus_client::registry::Registry;
use tracing_subscriber::EnvFilter;
use tracing_subscriber::fmt::format::{DefaultFields, Format};
use tracing_subscriber::fmt::{MakeWriter, SubscriberBuilder};
use xds_api::log_filter::{self, LogFilterError};
use xds_api::runtime::stderr::{self, Stderr};

/// The modules that log and have moved, by their released paths, which filters may still use.
const MOVED_MODULES: &[(&str, &str)] = &[
    ("supervise", "util::supervise"),
    ("rate_limit", "util::rate_limit"),
    ("quota", "util::quota"),
    ("health", "util::health"),
    ("tls", "security::tls"),
    ("audit", "security::audit"),
    ("peer_ca", "security::peer_ca"),
];
/// The modules that have moved into other crates, with their paths there.
const MOVED_CRATES: &[(&str, &str)] = &[
    ("model", "model"),
    ("capabilities", "capabilities"),
    ("store", "store"),
    ("raft", "raft"),
    ("k8s", "k8s"),
    ("xds", "xds"),
    ("admission", "admission"),
    ("manifest", "model::manifest"),
    ("util", "core::util"),
    ("config", "core::config"),
    ("consensus", "core::consensus"),
    ("security", "core::security"),
    ("http_client", "core::http_client"),
    ("identity", "core::identity"),
    ("registration", "core::registration"),
    ("jwks", "core::jwks"),
    ("traffic", "core::traffic"),
];

/// The log output format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// Human-readable text.
    Text,
    /// One JSON object per line.
    Json,
}

/// An error setting up logging.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    /// The level is not a valid filter.
    #[error(
        "`{level}` is not a valid log level; use, for example, `info` or `info,maille_controller::raft=debug`"
    )]
    Level {
        /// The invalid filter.
        level: String,
        /// The parse error.
        source: tracing_subscriber::filter::ParseError,
    },
    /// The filter contains a word that is neither a level nor a module path.
    #[error(transparent)]
    Filter(#[from] LogFilterError),
    /// A global subscriber is already installed.
    #[error("logging is already set up in this process")]
    AlreadySet,
    /// The writer thread could not be started.
    #[error("cannot start the logging thread")]
    Thread(#[source] std::io::Error),
}

/// Validates a log level or filter without setting up logging, and returns it in normalized form.
pub fn check_level(level: &str) -> Result<String, LogError> {
    filter(level)?;
    Ok(log_filter::normalize(level)?)
}

/// Libraries that log only errors unless the filter names them. Two are too noisy at `info`, and
/// `kube_client`'s warnings contain API server responses, including Secrets.
const QUIET_LIBRARIES: [&str; 3] = ["openraft", "sled", "kube_client"];

fn filter(level: &str) -> Result<EnvFilter, LogError> {
    let normalized = log_filter::normalize(level)?;
    let paths = log_filter::with_current_paths(&normalized, "maille_controller", MOVED_MODULES);
    let mut directives = log_filter::with_current_crates(&paths, "maille_controller", MOVED_CRATES);
    for library in QUIET_LIBRARIES {
        if !level.contains(library) {
            directives.push_str(&format!(",{library}=error"));
        }
    }
    // Disable regexes, because a short one can exhaust memory.
    let builder = EnvFilter::builder().with_regex(false);
    let parsed = builder.parse(&directives);
    parsed.map_err(|source| LogError::Level {
        level: level.to_owned(),
        source,
    })
}

/// Starts non-blocking logging to stderr. Stdout is reserved for command output.
pub fn init_logging(level: &str, format: LogFormat) -> Result<(), LogError> {
    let lines = subscriber_builder(filter(level)?, || Stderr);
    let result = match format {
        LogFormat::Text => lines
            .with_ansi(std::io::IsTerminal::is_terminal(&std::io::stderr()))
            .try_init(),
        LogFormat::Json => lines.json().flatten_event(true).try_init(),
    };
    result.map_err(|_| LogError::AlreadySet)?;
    stderr::start(|lines| {
        tracing::warn!(
            lines,
            "dropped log lines because standard error was not read fast enough"
        )
    })
    .map_err(LogError::Thread)
}

/// Builds a subscriber that silently drops unwritable lines. By default the library reports them on
/// stderr, and panics if that is closed.
fn subscriber_builder<W>(
    filter: EnvFilter,
    writer: W,
) -> SubscriberBuilder<DefaultFields, Format, EnvFilter, W>
where
    W: for<'writer> MakeWriter<'writer> + 'static,
{
    tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(writer)
        .log_internal_errors(false)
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

/// The process's metrics registry. Cheap to clone. Components register their metrics at startup.
#[derive(Clone)]
pub struct Metrics {
    registry: Arc<Mutex<Registry>>,
}

impl Default for Metrics {
    fn default() -> Self {
        Self::new()
    }
}

impl Metrics {
    /// Creates a registry with the prefix `maille_controller_`.
    pub fn new() -> Self {
        Self {
            registry: Arc::new(Mutex::new(Registry::with_prefix("maille_controller"))),
        }
    }

    /// Runs `register` on the registry, to add a component's metrics.
    pub fn register(&self, register: impl FnOnce(&mut Registry)) {
        register(&mut self.registry());
    }

    /// Encodes the metrics in the Prometheus text format (OpenMetrics 1.0).
    pub(crate) fn encode(&self) -> Result<String, fmt::Error> {
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &self.registry())?;
        Ok(text)
    }

    fn registry(&self) -> MutexGuard<'_, Registry> {
        self.registry.lock()
    }
}

impl fmt::Debug for Metrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Metrics")
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use prometheus_client::metrics::counter::Counter;

    #[test]
    fn metrics_have_the_controller_prefix() {
        let metrics = Metrics::new();
        let writes: Counter = Counter::default();
        metrics.register(|registry| registry.register("writes", "Writes", writes.clone()));
        writes.inc();
        assert!(
            metrics
                .encode()
                .unwrap()
                .contains("maille_controller_writes_total 1")
        );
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
    fn invalid_level_is_rejected_with_an_example() {
        check_level("info,maille_controller::raft=debug").unwrap();
        assert!(
            filter("info")
                .unwrap()
                .to_string()
                .contains("openraft=error")
        );
        assert!(
            !filter("info,openraft=debug")
                .unwrap()
                .to_string()
                .contains("openraft=error")
        );
        for invalid in ["info,=,", "info, é=debug", "info,[span", "verbose"] {
            let error = check_level(invalid).unwrap_err().to_string();
            assert!(error.contains("`info`"), "{error}");
        }
    }

    #[test]
    fn the_filters_of_releases_name_the_same_modules() {
        for (released, current) in [
            ("maille_controller::admin", "maille_controller::admin"),
            ("maille_controller::raft", "maille_controller_raft"),
            (
                "maille_controller::k8s::sync",
                "maille_controller_k8s::sync",
            ),
            (
                "maille_controller::tls",
                "maille_controller_core::security::tls",
            ),
            ("maille_controller::util::telemetry::tests", module_path!()),
        ] {
            let parsed = filter(&format!("{released}=debug")).unwrap().to_string();
            assert!(parsed.contains(&format!("{current}=debug")), "{parsed}");
        }
    }

    #[test]
    fn warning_is_an_alias_for_warn() {
        assert_eq!(check_level("warning").unwrap(), "warn");
        let [warning, warn] = ["warning", "warn"].map(|level| filter(level).unwrap().to_string());
        assert_eq!(warning, warn);
    }

    #[test]
    fn log_filters_do_not_compile_regexes() {
        check_level("[call{path=(}]=debug").unwrap();
    }

    #[test]
    fn unwritable_line_is_dropped_silently() {
        struct Unwritable;
        impl fmt::Debug for Unwritable {
            fn fmt(&self, _: &mut fmt::Formatter<'_>) -> fmt::Result {
                Err(fmt::Error)
            }
        }
        let bytes_logged = |emit: fn()| {
            let file = tempfile::tempfile().unwrap();
            let lines = subscriber_builder(filter("info").unwrap(), file.try_clone().unwrap());
            tracing::subscriber::with_default(lines.finish(), emit);
            file.metadata().unwrap().len()
        };
        assert_ne!(bytes_logged(|| tracing::info!("a line")), 0);
        assert_eq!(bytes_logged(|| tracing::info!(text = ?Unwritable)), 0);
    }
}
