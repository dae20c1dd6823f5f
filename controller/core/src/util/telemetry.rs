//! Logging setup and the metrics registry.

use parking_lot::{Mutex, MutexGuard};
use std::fmt;
use std::sync::Arc;

use maille_process::logging::{self, FilterRules, LogError, LogFormat};
use prometheus_client::registry::Registry;

pub use maille_process::logging::error_chain;

const FILTER_RULES: FilterRules = FilterRules {
    // Two are too noisy at `info`, and `kube_client`'s warnings contain API server responses,
    // including Secrets.
    quiet_libraries: &["openraft", "sled", "kube_client"],
    // The webhook checks any caller's filter, and a short regex can exhaust memory.
    has_literal_values: true,
};

/// Validates a log level or filter without setting up logging, and returns it in normalized form.
pub fn check_level(level: &str) -> Result<String, LogError> {
    FILTER_RULES.check(level)
}

/// Starts non-blocking logging to stderr.
pub fn init_logging(level: &str, format: LogFormat) -> Result<(), LogError> {
    logging::start(level, format, FILTER_RULES)?;
    Ok(())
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
    fn warning_is_an_alias_for_warn() {
        assert_eq!(check_level("warning").unwrap(), "warn");
    }

    #[test]
    fn log_filters_do_not_compile_regexes() {
        check_level("[call{path=(}]=debug").unwrap();
    }
}
