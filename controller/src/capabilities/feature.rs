//! What a translator can ask about, and what a row of the table says of it.

use super::table::TABLE;
use super::{Dialect, SupportLevel};
use crate::model::AnyObject;
use crate::model::kinds::http_route::Filter;

/// Something that can be written, in the order of the table.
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
    /// What clients of a dialect keep of it.
    pub(crate) fn support(self, dialect: Dialect) -> SupportLevel {
        TABLE[self as usize].support(dialect)
    }

    /// What a filter is in the table.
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

/// A feature, and what becomes of it.
#[derive(Debug)]
pub(crate) struct FeatureRow {
    pub(crate) feature: Feature,
    /// The kinds and fields, as a person knows them.
    pub(crate) label: &'static str,
    envoy: SupportLevel,
    grpc: SupportLevel,
    /// The field's path in an object that says it. Nothing where all keep it, or where it is the same whatever an object says.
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

/// One whose `said` says nothing.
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
