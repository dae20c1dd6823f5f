//! The typed result of a review.

use controller_model::ObjectKey;

/// Replaces the findings about policies that the user may not view.
pub const HIDDEN_POLICY_WARNING: &str = "a policy that cannot be named here loses some of its traffic; ask a user who may view all namespaces to run `maille check`";

/// The kind of a finding.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Code {
    /// The object cannot work as written.
    Ineffective,
    /// The object needs another that does not exist, or not yet.
    MissingInput,
    /// The object belongs to a Gateway that Maille does not serve.
    Foreign,
    /// Some clients do not support the object, or cannot enforce it.
    Unsupported,
    /// The edit matches or admits more requests than it seems to.
    Opened,
    /// A route, a failover or an export leads traffic past a policy.
    Bypassed,
    /// Another policy takes a policy's place.
    Displaced,
    /// A policy has lost its target, or a part of it.
    Detached,
    /// Requests that were allowed, or that a policy allows, are denied or fail.
    Closed,
    /// A handover is overdue.
    Delayed,
    /// A part of the review could not be done.
    Incomplete,
}

/// The effect of a finding on `maille check`. A change is never rejected for one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Severity {
    Warning,
    Failure,
}

/// One consequence of a change, or one lasting fault.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Finding {
    pub code: Code,
    pub object: ObjectKey,
    /// The path in a written object. Without one, the text names the object.
    pub field: Option<String>,
    pub severity: Severity,
    /// The consequence and the remedy.
    pub text: String,
}

impl Finding {
    pub(crate) fn new(code: Code, object: &ObjectKey, text: String) -> Self {
        Self {
            code,
            object: object.clone(),
            field: None,
            severity: Severity::Warning,
            text,
        }
    }

    pub(crate) fn at_field(
        code: Code,
        object: &ObjectKey,
        (field, text): (String, String),
    ) -> Self {
        Self {
            field: Some(field),
            ..Self::new(code, object, text)
        }
    }

    /// Returns whether only a user who may view the object may read the text. Other texts name only
    /// objects of the change's own namespaces.
    pub fn needs_permission(&self) -> bool {
        self.code == Code::Detached && !self.object.kind().is_cluster_scoped()
    }
}
