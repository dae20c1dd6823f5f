//! What a translator can ask about, and what a row of the table says of it.

use super::table::TABLE;
use super::{Dialect, Kept};
use crate::model::AnyObject;
use crate::model::kinds::http_route::Filter;

/// Something that can be written, in the order of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Feature {
    Ports,
    Requests,
    LongExpressions,
    Weights,
    AttemptLimits,
    Redirects,
    Rewrites,
    HeaderChanges,
    Calls,
    TcpRoutes,
    TlsRoutes,
    OpenConnections,
    Mirrors,
    Cors,
    ConsumerRoutes,
    Authorization,
    DeniedPaths,
    Rehearsals,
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
    Places,
    Telemetry,
    LoadReports,
    Agent,
}

impl Feature {
    /// What clients of a dialect keep of it.
    pub(crate) fn kept_by(self, dialect: Dialect) -> Kept {
        TABLE[self as usize].kept_by(dialect)
    }

    /// What a filter is in the table.
    pub(crate) const fn of(filter: &Filter) -> Self {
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
pub(crate) struct Row {
    pub(crate) feature: Feature,
    /// The kinds and fields, as a person knows them.
    pub(crate) what: &'static str,
    by_envoy: Kept,
    by_grpc: Kept,
    /// The field's path in an object that says it. Nothing where all keep it, or where it is the same whatever an object says.
    pub(super) said: fn(&AnyObject) -> Option<String>,
}

impl Row {
    pub(super) const fn kept_by(&self, dialect: Dialect) -> Kept {
        match dialect {
            Dialect::Native => Kept::Wholly,
            Dialect::Envoy => self.by_envoy,
            Dialect::Grpc => self.by_grpc,
        }
    }

    pub(super) const fn said(self, said: fn(&AnyObject) -> Option<String>) -> Self {
        Self { said, ..self }
    }
}

/// One whose `said` says nothing.
pub(super) const fn row(
    feature: Feature,
    what: &'static str,
    by_envoy: Kept,
    by_grpc: Kept,
) -> Row {
    Row {
        feature,
        what,
        by_envoy,
        by_grpc,
        said: |_| None,
    }
}
