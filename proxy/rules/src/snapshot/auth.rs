//! The checks of external and basic authentication.

use super::Rule;
use crate::serialize::readable;
use http::HeaderValue;
use serde::Serialize;
use std::sync::Arc;
use std::time::Duration;

/// A check that requests must pass after authorization and rate limits.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub struct AuthCheck {
    /// `<namespace>/<name>` of the policy or the route.
    pub policy: Arc<str>,
    /// The deny rules that select the requests to check. They are evaluated without claims.
    pub requests: Vec<Rule>,
    /// What decides on a request.
    #[serde(flatten)]
    pub method: AuthMethod,
}

/// The kinds of check.
#[derive(Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum AuthMethod {
    /// An authorizer decides.
    External(Box<ExternalAuth>),
    /// The request needs a password.
    Basic(BasicAuth),
}

impl AuthCheck {
    /// Returns the listed headers that the authorizer may set, in lower case.
    pub(crate) fn response_headers(&self) -> &[String] {
        match &self.method {
            AuthMethod::External(external) => external.response_headers.names(),
            AuthMethod::Basic(_) => &[],
        }
    }

    /// Returns the name of the authorizer's listener, if the check has one.
    pub fn listener(&self) -> Option<&Arc<str>> {
        match &self.method {
            AuthMethod::External(external) => match &external.authorizer {
                Authorizer::Listener(name) => Some(name),
                Authorizer::SameHost | Authorizer::Problem(_) => None,
            },
            AuthMethod::Basic(_) => None,
        }
    }

    /// Returns the ID of the htpasswd file, if the check has one.
    pub fn users_id(&self) -> Option<&str> {
        match &self.method {
            AuthMethod::External(_) => None,
            AuthMethod::Basic(basic) => basic.users_id.as_deref(),
        }
    }
}

/// The settings of basic authentication.
#[derive(Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct BasicAuth {
    /// The value of `WWW-Authenticate`.
    #[serde(serialize_with = "readable")]
    pub challenge: HeaderValue,
    /// The ID of the htpasswd file, which is fetched like a private key. `None` if it is unusable.
    pub users_id: Option<String>,
}

/// The settings of a check by an authorizer.
#[derive(Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct ExternalAuth {
    /// The receiver of the check.
    pub authorizer: Authorizer,
    /// Whether the protocol is Envoy's gRPC API instead of HTTP.
    pub is_grpc: bool,
    /// The time limit for the check and its response.
    #[serde(serialize_with = "readable")]
    pub timeout: Duration,
    /// The prefix of the request's path, unless `is_fixed_path`.
    pub path: String,
    /// Whether `path` is the whole target of the check.
    pub is_fixed_path: bool,
    /// `None` means the request's.
    pub method: Option<String>,
    /// `None` means the request's.
    pub host: Option<String>,
    /// The request headers to send.
    pub allowed_headers: HeaderList,
    /// The headers of an HTTP authorizer to copy to the request.
    pub response_headers: HeaderList,
    /// The URL, with variables, to which a 401 redirects.
    pub sign_in_url: Option<String>,
    /// The size of the largest body that is sent. With 0, no body is sent.
    pub max_body_bytes: usize,
    /// Whether only status 200 allows a request, and only `Authorization` is sent unless listed.
    pub follows_gateway_api: bool,
}

/// The receiver of a check.
#[derive(Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum Authorizer {
    /// The destination `out/<service>.<namespace>:<port>`.
    Listener(Arc<str>),
    /// The gateway's route for the check's path on the request's host.
    SameHost,
    /// The authorizer cannot be used, for this reason.
    Problem(String),
}

/// A selection of headers.
#[derive(Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub enum HeaderList {
    /// Every header.
    All,
    /// The headers with these names, in lower case.
    Only(Vec<String>),
}

impl HeaderList {
    /// Returns whether the list selects a name in lower case.
    pub fn contains(&self, name: &str) -> bool {
        *self == Self::All || self.names().iter().any(|it| it == name)
    }

    /// Returns the names that are listed one by one.
    pub fn names(&self) -> &[String] {
        match self {
            Self::All => &[],
            Self::Only(names) => names,
        }
    }
}
