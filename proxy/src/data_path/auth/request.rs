//! A request under check, and the facts about it that an authorizer receives.

use super::client::HostRoutes;
use super::decision::Rejection;
use crate::data_path::router::PreservedTarget;
use crate::model::policy::ClientAttributes;
use crate::protocol::http::{Body, Interim, Upgrade};
use bytes::Bytes;
use http::header::{CONTENT_LENGTH, HOST};
use http::request::Parts;
use http::uri::{Authority, PathAndQuery};
use http::{HeaderValue, StatusCode, Uri};
use http_body_util::{BodyExt, LengthLimitError, Limited};
use xds_api::auth::OriginalUrl;

/// A request without hop-by-hop headers, with the path that its policies have seen.
pub(crate) struct CheckedRequest<'a> {
    /// The head.
    pub head: &'a mut Parts,
    /// The body.
    pub body: &'a mut Body,
    /// The sender.
    pub client: ClientAttributes<'a>,
    /// The routes of the request's host. Only a gateway has them.
    pub routes: Option<&'a dyn HostRoutes>,
}

impl CheckedRequest<'_> {
    /// Returns the value of a header that is text.
    pub(super) fn header(&self, name: &str) -> Option<&str> {
        self.head.headers.get(name)?.to_str().ok()
    }

    /// Returns the value of a forwarding header that a gateway has set. At a sidecar, any client
    /// may have sent it.
    pub(super) fn forwarded(&self, name: &str) -> Option<&str> {
        self.header(name).filter(|_| self.routes.is_some())
    }

    /// Returns the host that the application receives.
    pub(super) fn host(&self) -> &str {
        let authority = self.head.uri.authority().map(Authority::as_str);
        authority.or(self.header(HOST.as_str())).unwrap_or_default()
    }

    /// Returns the target in the spelling that the application receives.
    pub(super) fn uri(&self) -> &Uri {
        let preserved = self.head.extensions.get::<PreservedTarget>();
        preserved.map_or(&self.head.uri, |it| &it.original)
    }

    /// Returns the URL that the client has requested.
    pub(super) fn original_url(&self) -> OriginalUrl<'_> {
        // A chain of proxies may have made the value a list.
        let forwarded = self.forwarded("x-forwarded-host");
        let forwarded = forwarded.and_then(|list| list.split(',').next());
        let is_https = self.header("x-forwarded-proto") == Some("https");
        let target = self.uri().path_and_query();
        OriginalUrl {
            scheme: if is_https { "https" } else { "http" },
            authority: forwarded.map_or(self.host(), str::trim),
            target: target.map_or("/", PathAndQuery::as_str),
        }
    }

    /// Reads the body into memory and returns it, unless `limit` is 0.
    pub(super) async fn buffer_body(&mut self, limit: usize) -> Result<Bytes, Rejection> {
        if limit == 0 || self.head.extensions.get::<Upgrade>().is_some() {
            return Ok(Bytes::new());
        }
        Interim::request_body(self.head);
        let bytes = match Limited::new(&mut *self.body, limit).collect().await {
            Ok(collected) => collected.to_bytes(),
            Err(error) if error.is::<LengthLimitError>() => {
                return Err(Rejection::Invalid(StatusCode::PAYLOAD_TOO_LARGE));
            }
            Err(_) => return Err(Rejection::Invalid(StatusCode::BAD_REQUEST)),
        };
        *self.body = Body::full(bytes.clone());
        if !bytes.is_empty() {
            let length = HeaderValue::from(bytes.len());
            self.head.headers.insert(CONTENT_LENGTH, length);
        }
        Ok(bytes)
    }
}
