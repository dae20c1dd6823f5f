//! `BasicAuthPolicy`: HTTP basic authentication at gateways.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{
    StringFormat, is_default,
    jwt_policy::JwtExemption,
    ordered,
    policy_target::{AttachedPolicy, PolicyTarget},
};
use crate::Name;

/// Requires a user name and a password in the requests to a Gateway or to one of its routes. The
/// backend does not receive the `Authorization` header.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct BasicAuthPolicySpec {
    /// The Gateway, listener, route or rule to which the policy applies.
    pub target_ref: PolicyTarget,
    /// A Secret whose key `auth` holds an htpasswd file.
    pub secret_ref: SecretRef,
    /// The name of the protected area, which some browsers show. Default: `Restricted`.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::HeaderValue))]
    pub realm: Option<String>,
    /// The requests that need no password. Any one entry must match.
    #[serde(default, skip_serializing_if = "is_default")]
    pub exempt: Vec<JwtExemption>,
}

/// A reference to a Secret.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
#[schemars(transform = ordered::<Self>)]
pub struct SecretRef {
    /// The name of the Secret.
    #[schemars(extend("format" = StringFormat::Subdomain))]
    pub name: String,
    /// Its namespace. Another than the policy's needs a ReferenceGrant. Default: the policy's.
    #[serde(default, skip_serializing_if = "is_default")]
    #[schemars(extend("format" = StringFormat::Label))]
    pub namespace: Option<String>,
}

impl BasicAuthPolicySpec {
    /// Returns the name of the Secret of the policy named `policy`.
    pub fn secret(&self, policy: &Name) -> Name {
        let namespace = self.secret_ref.namespace.as_deref();
        Name::new(
            namespace.unwrap_or(&policy.namespace),
            self.secret_ref.name.as_str(),
        )
    }
}

impl AttachedPolicy for BasicAuthPolicySpec {
    fn target(&self) -> Option<&PolicyTarget> {
        Some(&self.target_ref)
    }
}
