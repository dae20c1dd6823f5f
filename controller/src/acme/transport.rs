//! Carries the requests of `instant_acme` over the controller's guarded HTTP client.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{Request, Response};
use http_body_util::{BodyExt, Full};
use instant_acme::{Account, AccountBuilder, BodyWrapper, BytesResponse, Error, Problem};
use jiff::Timestamp;
use parking_lot::Mutex;

use super::error::problem_type;
use super::plan::CertificatePlan;
use controller_core::http_client::{Dialer, HttpClient, RequestError};
use controller_core::identity::now;

/// Some servers sign the certificate before they respond to the finalization.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// The time that a `Retry-After` header names, in Unix seconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RetryAfter {
    /// From a successful response: when to poll that one resource again (RFC 8555 §7.5.1).
    Poll(i64),
    /// From an error: when the server accepts requests again (RFC 8555 §6.6).
    Limit(i64),
}

impl RetryAfter {
    fn parse(response: &Response<Bytes>, now: i64) -> Option<Self> {
        let now_timestamp = Timestamp::from_second(now).ok()?;
        let delay = xds_api::retry_after::delay(response.headers(), now_timestamp)?;
        let time = now.saturating_add_unsigned(delay.as_secs());
        Some(if response.status().is_success() {
            Self::Poll(time)
        } else {
            Self::Limit(time)
        })
    }

    pub(super) const fn time(self) -> i64 {
        match self {
            Self::Poll(time) | Self::Limit(time) => time,
        }
    }
}

/// The connections of one attempt. Clones share their state.
#[derive(Clone, Debug)]
pub(super) struct Transport {
    client: Arc<HttpClient>,
    /// The library does not report this header with its errors.
    retry_after: Arc<Mutex<Option<RetryAfter>>>,
}

impl Transport {
    pub(super) fn new(plan: &CertificatePlan) -> Self {
        let client = HttpClient {
            dialer: Dialer {
                allowed_networks: plan.allowed_networks.clone(),
                networks_field: "acme.allowedNetworks",
                ca_certificates: plan.issuer.ca_certificates.clone(),
            },
            timeout: REQUEST_TIMEOUT,
        };
        Self {
            client: Arc::new(client),
            retry_after: Arc::default(),
        }
    }

    /// Returns a builder of an account that uses this transport.
    pub(super) fn account_builder(&self) -> AccountBuilder {
        Account::builder_with_http(Box::new(self.clone()))
    }

    /// Returns the `Retry-After` of the last response.
    pub(super) fn retry_after(&self) -> Option<RetryAfter> {
        *self.retry_after.lock()
    }

    /// Fetches a document that needs no account. Returns `None` if that fails.
    pub(super) async fn get_json(&self, url: &str) -> Option<serde_json::Value> {
        let request = Request::get(url).body(BodyWrapper::default()).ok()?;
        let mut response = self.clone().send(request).await.ok()?;
        serde_json::from_slice(&response.body.into_bytes().await.ok()?).ok()
    }

    async fn send(self, request: Request<BodyWrapper<Bytes>>) -> Result<BytesResponse, Error> {
        let (head, body) = request.into_parts();
        let Ok(body) = body.collect().await;
        let (url, is_post) = (head.uri.to_string(), head.method == http::Method::POST);
        let failed = |error| Error::Other(format!("the request to {url} failed: {error}").into());
        // The server chooses every URL but the first.
        if !url.starts_with("https://") {
            return Err(failed(RequestError::InvalidUrl("ACME requires `https`")));
        }
        let request = Request::from_parts(head, body.to_bytes());
        let response = self.client.send(&url, request).await.map_err(failed)?;
        *self.retry_after.lock() = RetryAfter::parse(&response, now());
        if !response.status().is_success() {
            let problem = acme_problem(&response);
            let problem = problem.ok_or_else(|| failed(RequestError::Status(response.status())))?;
            // The library reads the errors of signed requests only, and repeats some of those.
            if !is_post {
                return Err(problem.into());
            }
        }
        Ok(response.map(Full::new).into())
    }
}

impl instant_acme::HttpClient for Transport {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> BoxFuture<'static, Result<BytesResponse, Error>> {
        Box::pin(self.clone().send(request))
    }
}

fn acme_problem(response: &Response<Bytes>) -> Option<Problem> {
    let problem = serde_json::from_slice(response.body()).ok();
    problem.filter(|it| problem_type(it).is_some())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use http::header::RETRY_AFTER;

    use super::*;

    #[test]
    fn retry_after_is_a_limit_only_in_an_error() {
        let parse = |status: u16, text: &str| {
            let response = Response::builder().status(status).header(RETRY_AFTER, text);
            RetryAfter::parse(&response.body(Bytes::new()).unwrap(), 1_000)
        };
        assert_eq!(parse(200, "120"), Some(RetryAfter::Poll(1_120)));
        assert_eq!(parse(429, "120"), Some(RetryAfter::Limit(1_120)));
        let date = "Sun, 06 Nov 1994 08:49:37 GMT";
        assert_eq!(parse(503, date), Some(RetryAfter::Limit(784_111_777)));
        assert_eq!(parse(429, "soon"), None);
    }
}
