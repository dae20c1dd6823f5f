//! The features of the client support matrix, and its row type.

use super::table::TABLE;
use super::{Dialect, SupportLevel};
use crate::model::AnyObject;
use crate::model::kinds::http_route::Filter;

/// A configurable feature, in the order of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Feature {
    Ports,
    HttpMatches,
    LongExpressions,
    Weights,
    AttemptLimits,
    Redirects,
    Rewrites,
    HeaderChanges,
    GrpcRoutes,
    TcpRoutes,
    TlsRoutes,
    OpenConnections,
    Mirrors,
    Cors,
    ConsumerRoutes,
    Authorization,
    DeniedPaths,
    AuditMode,
    PlainText,
    AccessLogs,
    RevokedIdentities,
    RevokedCertificates,
    Upstreams,
    Timeouts,
    ConnectTimeouts,
    RequestLimits,
    ConnectionLimits,
    Ejection,
    Retries,
    RetryBudgets,
    HttpStatuses,
    Resets,
    RoundRobin,
    RingHash,
    ClientAddresses,
    LeastRequest,
    PeakEwma,
    Locality,
    Telemetry,
    LoadReports,
    Agent,
}

impl Feature {
    /// Returns how far a dialect supports the feature.
    pub(crate) fn support(self, dialect: Dialect) -> SupportLevel {
        TABLE[self as usize].support(dialect)
    }

    /// Returns the feature that a filter belongs to.
    pub(crate) const fn from_filter(filter: &Filter) -> Self {
        match filter {
            Filter::RequestHeaderModifier { .. } | Filter::ResponseHeaderModifier { .. } => {
                Self::HeaderChanges
            }
            Filter::RequestRedirect { .. } => Self::Redirects,
            Filter::UrlRewrite { .. } => Self::Rewrites,
            Filter::RequestMirror { .. } => Self::Mirrors,
            Filter::Cors { .. } => Self::Cors,
        }
    }
}

/// A feature with its support levels.
#[derive(Debug)]
pub(crate) struct FeatureRow {
    pub(crate) feature: Feature,
    /// The kinds and fields, as users know them.
    pub(crate) label: &'static str,
    envoy: SupportLevel,
    grpc: SupportLevel,
    /// Returns the field path at which an object uses the feature. Always `None` if all clients
    /// support it, or if it does not depend on the object.
    pub(super) detect: fn(&AnyObject) -> Option<String>,
}

impl FeatureRow {
    pub(super) const fn support(&self, dialect: Dialect) -> SupportLevel {
        match dialect {
            Dialect::Native => SupportLevel::Full,
            Dialect::Envoy => self.envoy,
            Dialect::Grpc => self.grpc,
        }
    }

    pub(super) const fn with_detector(self, detect: fn(&AnyObject) -> Option<String>) -> Self {
        Self { detect, ..self }
    }
}

/// Creates a row without a detector.
pub(super) const fn row(
    feature: Feature,
    label: &'static str,
    envoy: SupportLevel,
    grpc: SupportLevel,
) -> FeatureRow {
    FeatureRow {
        feature,
        label,
        envoy,
        grpc,
        detect: |_| None,
    }
}
