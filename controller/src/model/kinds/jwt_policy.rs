//! `JWTPolicy`: request authentication with JSON Web Tokens.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    Duration, Object, StringFormat, is_default, ordered,
    policy_target::{AttachedPolicy, PolicyTarget},
};

/// The first feature level at which controllers and native proxies support the kind.
pub const JWT_POLICY_LEVEL: u32 = 2;
/// Bounds how long a key that the issuer has withdrawn stays valid.
pub const DEFAULT_REFRESH_INTERVAL: Duration = Duration::from_secs(300);

/// A JWT policy.
pub type JwtPolicy = Object<JwtPolicySpec>;

/// Requires a valid JSON Web Token, as `Authorization: Bearer`, in the requests to the workloads
/// behind a Service, or to a Gateway. The proxy verifies the token before it applies authorization
/// policies. Opaque connections to the targeted ports are denied.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct JwtPolicySpec {
    /// The Service, port, Gateway, listener, route or rule to which the policy applies. The
    /// backends' sidecars enforce the policy of a route that has a Service as its parent.
    pub target_ref: PolicyTarget,
    /// The issuers whose tokens are accepted.
    #[schemars(length(min = 1))]
    pub issuers: Vec<JwtIssuer>,
    /// The requests that need no token. Any one entry must match. A valid token still provides its
    /// claims, and an invalid one is ignored.
    #[serde(default, skip_serializing_if = "is_default")]
    pub exempt: Vec<JwtExemption>,
    /// The claims to copy to request headers. A client cannot set these headers.
    #[serde(default, skip_serializing_if = "is_default")]
    pub claim_headers: Vec<ClaimHeader>,
}

impl AttachedPolicy for JwtPolicySpec {
    fn target(&self) -> &PolicyTarget {
        &self.target_ref
    }
}

/// An issuer of tokens. It needs exactly one of `jwks`, `jwksUrl` and `discoveryUrl`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct JwtIssuer {
    /// The exact value of the `iss` claim.
    pub issuer: String,
    /// The accepted audiences. The `aud` claim must contain one of them.
    #[schemars(length(min = 1))]
    pub audiences: Vec<String>,
    /// The public keys, as the JSON text of a JWK Set.
    #[serde(default, skip_serializing_if = "is_default")]
    pub jwks: Option<String>,
    /// The URL of a JWK Set, which the leader fetches.
    #[serde(default, skip_serializing_if = "is_default")]
    pub jwks_url: Option<String>,
    /// The URL of an OpenID Connect discovery document, which usually ends in
    /// `/.well-known/openid-configuration`. The leader fetches its `jwks_uri`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub discovery_url: Option<String>,
    /// The time between two fetches of the keys, from 1s to 24h. Default: `5m`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub refresh_interval: Option<Duration>,
}

/// Requests that need no token. Every non-empty list must match.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct JwtExemption {
    /// HTTP methods. Default: all.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::Method))]
    pub methods: Vec<String>,
    /// Request paths, exact or with one trailing `*`. Default: all.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::PathPattern))]
    pub paths: Vec<String>,
    /// Request paths to exclude from this exemption. Only one entry of `exempt` may have them.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::PathPattern))]
    pub not_paths: Vec<String>,
}

/// A request header that holds a claim of the verified token.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct ClaimHeader {
    /// The name of a top-level claim, without a `.`. A list or an object is copied as JSON in
    /// base64.
    pub claim: String,
    /// The name of the header. The header is absent if the claim is.
    #[schemars(extend("format" = StringFormat::HeaderName))]
    pub header: String,
}

/// A condition on one claim of a verified token. It needs `values`, `notValues` or both.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct ClaimCondition {
    /// The name of a top-level claim that is a string, a boolean or a list of strings. `scope` is
    /// split at spaces.
    pub name: String,
    /// Values of the claim or of one of its elements, exact or with one trailing `*`. Default: any,
    /// or no claim.
    #[serde(default, skip_serializing_if = "is_default")]
    pub values: Vec<String>,
    /// Values to exclude. A request without a token matches only in a `Deny` policy.
    #[serde(default, skip_serializing_if = "is_default")]
    pub not_values: Vec<String>,
}

/// The restrictions on the URLs from which the leader fetches keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct JwtSettings {
    /// The URLs that the leader may fetch, exact or with one trailing `*` in the path. An `http`
    /// URL must be listed. Default: all `https` URLs.
    #[serde(default, skip_serializing_if = "is_default")]
    pub allowed_urls: Vec<String>,
    /// Exceptions to the rule that the leader never connects to a loopback, link-local or cloud
    /// metadata address.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::Network))]
    pub allowed_networks: Vec<String>,
    /// CA certificates in PEM, which the leader trusts in addition to the system's roots.
    #[serde(default, skip_serializing_if = "is_default")]
    pub ca_certificates: Option<String>,
}
