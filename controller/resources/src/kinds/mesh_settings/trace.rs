//! Distributed tracing settings: the collector, and the sampling of new traces.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::SETTINGS_NAMESPACE;
use crate::Name;
use crate::kinds::route::ServiceKind;
use crate::kinds::route::http::mirror::Fraction;
use crate::kinds::{StringFormat, is_default, ordered};

/// Where sidecars send spans, and how many traces they start.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct TracingSettings {
    /// The port that receives spans by OTLP.
    pub collector: TraceCollector,
    /// The transport of OTLP. Default: `grpc`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub protocol: TraceProtocol,
    /// The path for the protocol `http`. Default: `/v1/traces`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub path: Option<String>,
    /// A Secret in `maille-system` whose key `otlp-headers` has the headers of each export, such as
    /// `authorization=Bearer abc,x-tenant=shop`. Every workload can read them. Default: no headers.
    #[serde(default, skip_serializing_if = "is_default")]
    pub headers_from: Option<TraceHeaders>,
    /// The share of requests that start a trace. A request that carries a sampling decision keeps
    /// that decision. Default: 1 percent.
    #[serde(default, skip_serializing_if = "is_default")]
    pub sampling: TraceSampling,
}

impl TracingSettings {
    /// Returns the path of an export, or `None` for gRPC.
    pub fn http_path(&self) -> Option<&str> {
        (self.protocol == TraceProtocol::Http).then(|| self.path.as_deref().unwrap_or("/v1/traces"))
    }

    /// Returns the Secret with the headers of an export.
    pub fn headers_secret(&self) -> Option<Name> {
        let reference = self.headers_from.as_ref()?;
        Some(Name::new(SETTINGS_NAMESPACE, reference.name.as_str()))
    }

    /// Returns the first field in use that only native proxies support.
    pub fn native_only_field(&self) -> Option<&'static str> {
        if self.collector.kind != ServiceKind::Service {
            Some("spec.tracing.collector.kind")
        } else if self.protocol != TraceProtocol::Grpc {
            Some("spec.tracing.protocol")
        } else if self.headers_from.is_some() {
            Some("spec.tracing.headersFrom")
        } else {
            None
        }
    }
}

/// The transport of OTLP.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum TraceProtocol {
    /// OTLP/gRPC, usually on port 4317.
    #[default]
    Grpc,
    /// OTLP/HTTP with protobuf, usually on port 4318.
    Http,
}

/// A reference to the Secret with the headers of span exports.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct TraceHeaders {
    /// The name of the Secret.
    #[schemars(extend("format" = StringFormat::Subdomain))]
    pub name: String,
}

/// The port of an OpenTelemetry collector.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct TraceCollector {
    /// The kind of the collector. An `ExternalService` must be in `maille-system`, and its
    /// `BackendTLSPolicy` turns on TLS. Default: `Service`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub kind: ServiceKind,
    /// The name of the Service.
    #[schemars(extend("format" = StringFormat::Label))]
    pub name: String,
    /// The namespace of the Service.
    #[schemars(extend("format" = StringFormat::Label))]
    pub namespace: String,
    /// A port of the Service, usually 4317.
    pub port: u16,
}

impl TraceCollector {
    /// Returns the name under which the mesh finds the collector.
    pub fn service(&self) -> Name {
        self.kind.service(&self.namespace, &self.name)
    }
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
