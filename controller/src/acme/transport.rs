//! Carries the requests of `instant_acme` over the controller's guarded HTTP client.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use http::{HeaderMap, Request, Response};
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

/// The connections of one attempt. Clones share their state.
#[derive(Clone, Debug)]
pub(super) struct Transport {
    client: Arc<HttpClient>,
    /// The library does not report this header with its errors.
    retry_after: Arc<Mutex<Option<i64>>>,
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

    /// Returns the `Retry-After` of the last response, in Unix seconds.
    pub(super) fn retry_after(&self) -> Option<i64> {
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
        *self.retry_after.lock() = retry_time(response.headers(), now());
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

/// Returns the time that `Retry-After` names. Both times are Unix seconds.
fn retry_time(headers: &HeaderMap, now: i64) -> Option<i64> {
    let delay = xds_api::retry_after::delay(headers, Timestamp::from_second(now).ok()?)?;
    Some(now.saturating_add_unsigned(delay.as_secs()))
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;
    use http::header::RETRY_AFTER;

    use super::*;

    #[test]
    fn retry_after_is_a_delay_or_a_date() {
        let time = |text| {
            let headers = HeaderMap::from_iter([(RETRY_AFTER, HeaderValue::from_static(text))]);
            retry_time(&headers, 1_000)
        };
        assert_eq!(time("120"), Some(1_120));
        assert_eq!(time("Sun, 06 Nov 1994 08:49:37 GMT"), Some(784_111_777));
        assert_eq!(time("soon"), None);
    }
}
