//! Readiness tracking with RAII guards. The process is ready when no guard is left.

use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::watch;

/// The conditions that must be met before the process can serve. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Readiness {
    /// The unmet conditions, each with the reason if it is known.
    pending: watch::Sender<BTreeMap<Arc<str>, Option<String>>>,
}

/// An unmet readiness condition. Dropping the guard marks it as met.
#[derive(Debug)]
pub struct ReadinessGuard {
    name: Arc<str>,
    readiness: Readiness,
}

impl Readiness {
    /// Adds a condition. The process is not ready until the returned guard is dropped.
    pub fn wait_for(&self, name: impl Into<Arc<str>>) -> ReadinessGuard {
        let name = name.into();
        self.set_reason(&name, None);
        ReadinessGuard {
            name,
            readiness: self.clone(),
        }
    }

    /// Returns the unmet conditions with their reasons. Empty if the process is ready.
    pub fn missing(&self) -> Vec<String> {
        let describe = |(name, reason): (&Arc<str>, &Option<String>)| match reason {
            Some(reason) => format!("{name} ({reason})"),
            None => name.to_string(),
        };
        self.pending.borrow().iter().map(describe).collect()
    }

    /// Waits until all conditions are met.
    pub async fn ready(&self) {
        let mut pending = self.pending.subscribe();
        // Cannot fail, because `self` holds the sender.
        pending.wait_for(|pending| pending.is_empty()).await.ok();
    }

    fn set_reason(&self, name: &Arc<str>, reason: Option<String>) {
        self.pending.send_modify(|pending| {
            pending.insert(name.clone(), reason);
        });
    }
}

impl ReadinessGuard {
    /// Sets or clears the reason why the condition is unmet.
    pub fn set_reason(&self, reason: Option<String>) {
        self.readiness.set_reason(&self.name, reason);
    }
}

impl Drop for ReadinessGuard {
    fn drop(&mut self) {
        self.readiness.pending.send_modify(|pending| {
            pending.remove(&self.name);
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    #[test]
    fn ready_once_all_guards_are_dropped() {
        let readiness = Readiness::default();
        let certificate = readiness.wait_for("certificate");
        let listeners = readiness.wait_for("listeners");
        assert_eq!(readiness.missing(), ["certificate", "listeners"]);
        certificate.set_reason(Some("no token".into()));
        assert_eq!(readiness.missing(), ["certificate (no token)", "listeners"]);
        drop(certificate);
        assert_eq!(readiness.missing(), ["listeners"]);
        assert!(readiness.ready().now_or_never().is_none());
        drop(listeners);
        assert!(readiness.missing().is_empty());
        assert!(readiness.ready().now_or_never().is_some());
    }
}
