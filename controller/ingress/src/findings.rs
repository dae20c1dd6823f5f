//! The findings about one Ingress.

use serde::Serialize;

/// The subject of a finding about requests that may get past the restrictions of an Ingress.
pub const PROTECTION_GAP: &str = "protection gap";

/// The effect of a finding on its Ingress.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum Severity {
    /// The Ingress works. The finding is information, such as a tuning knob without effect.
    Note,
    /// The Ingress is served, but clients or backends may notice a difference from ingress-nginx.
    Difference,
    /// The Ingress is not served.
    Refusal,
}

/// One statement about an Ingress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// The effect on the Ingress.
    pub severity: Severity,
    /// The annotation, without ingress-nginx's prefix, or the field.
    pub subject: String,
    /// The problem and its remedy.
    pub message: String,
}

impl std::fmt::Display for Finding {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}: {}", self.subject, self.message)
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct Findings {
    list: Vec<Finding>,
    pub(super) lacks_services: bool,
}

impl Findings {
    pub(super) fn add(&mut self, severity: Severity, subject: &str, message: impl Into<String>) {
        let finding = Finding {
            severity,
            subject: subject.to_owned(),
            message: message.into(),
        };
        if !self.list.contains(&finding) {
            self.list.push(finding);
        }
    }

    pub(super) fn refuse(&mut self, subject: &str, message: impl Into<String>) {
        self.add(Severity::Refusal, subject, message);
    }

    pub(super) fn differ(&mut self, subject: &str, message: impl Into<String>) {
        self.add(Severity::Difference, subject, message);
    }

    pub(super) fn note(&mut self, subject: &str, message: impl Into<String>) {
        self.add(Severity::Note, subject, message);
    }

    pub(super) fn append(&mut self, other: Self) {
        self.lacks_services |= other.lacks_services;
        for finding in other.list {
            self.add(finding.severity, &finding.subject, finding.message);
        }
    }

    pub(super) fn is_refused(&self) -> bool {
        self.list.iter().any(|it| it.severity == Severity::Refusal)
    }

    /// Returns whether an annotation whose name starts with `prefix` is refused.
    pub(super) fn refuses(&self, prefix: &str) -> bool {
        let mut refusals = self
            .list
            .iter()
            .filter(|it| it.severity == Severity::Refusal);
        refusals.any(|it| it.subject.starts_with(prefix))
    }

    pub(super) fn into_sorted(mut self) -> Vec<Finding> {
        self.list.sort_by_key(|it| std::cmp::Reverse(it.severity));
        self.list
    }
}
