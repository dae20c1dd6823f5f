//! The rules of the `policy` case. A request needs an RS256 token with the right issuer, audience
//! and role, the method GET or POST, and a path below `/api/`. A 503 response is retried.
//!
//! Each user keeps one token, so the case measures cached tokens and not RSA.

use std::path::Path;

use anyhow::Context;
use maille_tests::issuer::TokenIssuer;
use serde_json::{Value, json};

pub(crate) const AUDIENCE: &str = "web";
pub(crate) const ROLE: &str = "customer";
pub(crate) const RETRIES: u32 = 2;

/// The issuer that all contenders trust.
pub(crate) struct RoutePolicy {
    pub(crate) issuer: TokenIssuer,
    /// The issuer's public RS256 key.
    pub(crate) jwk: Value,
}

impl RoutePolicy {
    pub(super) async fn start(directory: &Path) -> anyhow::Result<RoutePolicy> {
        let issuer = TokenIssuer::start(directory).await?;
        let jwks: Value = serde_json::from_str(&issuer.call("/keys", "").await?)?;
        let mut keys = jwks["keys"].as_array().into_iter().flatten();
        let jwk = keys.find(|key| key["alg"] == "RS256").cloned();
        let jwk = jwk.context("the issuer has no RS256 key")?;
        Ok(RoutePolicy { issuer, jwk })
    }

    pub(super) fn jwks(&self) -> String {
        json!({"keys": [self.jwk]}).to_string()
    }

    /// Signs a token that has the accepted claims, except that `claim` is `value`.
    pub(super) async fn token(&self, claim: &str, value: Value) -> anyhow::Result<String> {
        let mut claims = json!({
            "aud": AUDIENCE, "role": ROLE, "azp": "storefront", "email": "ann@shop.example",
            "scope": "openid profile email orders:read orders:write",
        });
        claims[claim] = value;
        self.issuer.sign("RS256", &claims).await
    }

    /// Returns the kind and `spec` of each of Maille's policies for `target`. `source` has further
    /// conditions on the client.
    pub(crate) fn specs(&self, target: &Value, mut source: Value) -> [(&'static str, Value); 2] {
        let issuer =
            json!({"issuer": self.issuer.url, "audiences": [AUDIENCE], "jwks": self.jwks()});
        source["claims"] = json!([{"name": "role", "values": [ROLE]}]);
        let operation = json!({"methods": ["GET", "POST"], "paths": ["/api/*"]});
        let rule = json!({"from": [source], "to": [operation]});
        let jwt = json!({"targetRef": target, "issuers": [issuer]});
        let authorization = json!({"targetRef": target, "action": "Allow", "rules": [rule]});
        [("JWTPolicy", jwt), ("AuthorizationPolicy", authorization)]
    }
}

/// Returns the `HTTPRoute` rule that retries the requests to port 80 of a Service.
pub(crate) fn retry_rule(service: &str) -> Value {
    let retry = json!({"codes": [503], "attempts": RETRIES});
    // The other contenders retry a POST too.
    let matches = json!([{}, {"method": "POST"}]);
    json!({"matches": matches, "backendRefs": [{"name": service, "port": 80}], "retry": retry})
}
