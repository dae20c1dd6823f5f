//! Distributed tracing settings: the collector, and the sampling of new traces.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::http_route::mirror::Fraction;
use super::{StringFormat, is_default, ordered};

/// Where sidecars send spans, and how many traces they start.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct TracingSettings {
    /// The Service port that receives spans by OTLP over gRPC.
    pub collector: TraceCollector,
    /// The share of requests that start a trace. A request that carries a sampling decision keeps
    /// that decision. Default: 1 percent.
    #[serde(default, skip_serializing_if = "is_default")]
    pub sampling: TraceSampling,
}

/// The Service port of an OpenTelemetry collector.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct TraceCollector {
    /// The name of the Service.
    #[schemars(extend("format" = StringFormat::Label))]
    pub name: String,
    /// The namespace of the Service.
    #[schemars(extend("format" = StringFormat::Label))]
    pub namespace: String,
    /// A port of the Service, usually 4317.
    pub port: u16,
}

/// The share of requests without a sampling decision that are traced.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct TraceSampling {
    /// The share as a percentage. With 0, sidecars only continue the traces that others start.
    /// Default: 1.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(range(max = 100))]
    pub percent: Option<u32>,
    /// The share as a fraction, such as 1/1000 for 0.1 percent. Mutually exclusive with `percent`.
    /// Default: see `percent`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub fraction: Option<Fraction>,
}

impl TraceSampling {
    /// The percentage if neither field is set.
    pub const DEFAULT_PERCENT: u32 = 1;

    /// Returns the share in parts per million.
    pub fn per_million(self) -> u32 {
        let percent = Fraction::from_percent(self.percent.unwrap_or(Self::DEFAULT_PERCENT));
        self.fraction.unwrap_or(percent).per_million()
    }
}
