//! The methods that retries repeat after a server may have processed a request.
//!
//! They are chosen by a label, because Gateway API's `retry` has no field for them, and because
//! the mesh does not store the annotations of Kubernetes objects.

use super::metadata::Metadata;

/// The label of an `HTTPRoute`, a `TrafficPolicy` or the `MeshSettings`.
pub const RETRY_METHODS_LABEL: &str = "maille.dev/retry-methods";

/// The methods that are safe to repeat (RFC 9110 §9.2.2).
pub const IDEMPOTENT_METHODS: [&str; 6] = ["GET", "HEAD", "OPTIONS", "TRACE", "PUT", "DELETE"];

/// The value of [`RETRY_METHODS_LABEL`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RetryMethods {
    /// Others are retried only if they were not processed, or for a listed gRPC status.
    #[default]
    Idempotent,
    All,
}

impl RetryMethods {
    /// Returns the choice of an object, unless its label is missing or invalid.
    pub fn of(metadata: &Metadata) -> Option<Self> {
        let value = metadata.labels.get(RETRY_METHODS_LABEL)?;
        let mut choices = [Self::Idempotent, Self::All].into_iter();
        choices.find(|choice| choice.as_str() == value)
    }

    /// Returns the label's value.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Idempotent => "idempotent",
            Self::All => "all",
        }
    }
}
