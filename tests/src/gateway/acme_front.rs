//! A reverse proxy in front of Pebble. It records the requests, and adds the faults of real ACME
//! servers that Pebble lacks.

use std::sync::Arc;

use anyhow::bail;
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use http_body_util::{BodyExt, Full};
use hyper::body::{Bytes, Incoming};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::sync::watch;

use super::EdgeClient;
use crate::{ports, tls};

/// A misbehaviour of the server.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum AcmeFault {
    #[default]
    None,
    /// Every request gets a load balancer's 503 page.
    Unavailable,
    /// New orders get 429, with a `Retry-After` of a day.
    RateLimited,
    /// Requests to validate a challenge hang until the fault ends, and are then lost.
    StalledValidation,
    /// Finalized orders stay `processing`, with this `Retry-After` in seconds.
    Processing(u32),
    /// Failed validations stay `pending`, with a `Retry-After` of a day, as at ZeroSSL.
    EndlessValidation,
    /// Failed validations have the error `{}`, as at ZeroSSL.
    EmptyErrors,
    /// Orders and certificates get 404, as from a replica that lags.
    Lagging,
    /// The server has renewal information, and wants every certificate renewed at once.
    Revoking,
}

#[derive(Debug, Default)]
struct FrontState {
    fault: AcmeFault,
    /// The path and status of each request. A stalled one has the status 0.
    requests: Vec<(String, u16)>,
    token: Option<String>,
    /// The `replaces` of the last order.
    replaced: Option<String>,
}

/// A running proxy, which stops with the runtime.
#[derive(Debug, Clone)]
pub struct AcmeFront {
    /// The URL of the directory.
    pub directory: String,
    /// The proxy's self-signed certificate, in PEM.
    pub certificate: String,
    pub(super) server: EdgeClient,
    state: Arc<watch::Sender<FrontState>>,
}

impl AcmeFront {
    pub(super) async fn start(server: EdgeClient) -> anyhow::Result<AcmeFront> {
        let [address, plain] = [(); 2].map(|()| ports::free());
        let listener = TcpListener::bind(plain).await?;
        let front = AcmeFront {
            directory: format!("https://{address}/dir"),
            certificate: tls::terminate([address, plain], "IP:127.0.0.1", None).await?,
            server,
            state: Arc::default(),
        };
        let shared = front.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let front = shared.clone();
                let service = service_fn(move |request| front.clone().respond(request));
                tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service));
            }
        });
        Ok(front)
    }

    /// Replaces the fault.
    pub fn set_fault(&self, fault: AcmeFault) {
        self.state.send_modify(|state| state.fault = fault);
    }

    /// Counts the requests below a path whose status passes a test.
    pub fn count(&self, prefix: &str, has_status: impl Fn(u16) -> bool) -> usize {
        let state = self.state.borrow();
        let requests = state.requests.iter();
        requests
            .filter(|(path, status)| path.starts_with(prefix) && has_status(*status))
            .count()
    }

    /// Returns the numbers of created accounts, created orders, validations and finalizations.
    pub fn totals(&self) -> [usize; 4] {
        let steps = [
            ("/sign-me-up", 201),
            ("/order-plz", 201),
            ("/chalZ/", 200),
            ("/finalize-order/", 200),
        ];
        steps.map(|(path, success)| self.count(path, |status| status == success))
    }

    /// Returns the token of the last HTTP-01 challenge that the server has sent.
    pub fn token(&self) -> Option<String> {
        self.state.borrow().token.clone()
    }

    /// Returns the certificate that the last order replaces (RFC 9773 §5).
    pub fn replaced(&self) -> Option<String> {
        self.state.borrow().replaced.clone()
    }

    async fn respond(self, request: Request<Incoming>) -> anyhow::Result<Response<Full<Bytes>>> {
        let (head, body) = request.into_parts();
        let (path, fault) = (head.uri.path().to_owned(), self.state.borrow().fault);
        let body = body.collect().await?.to_bytes();
        if path == "/order-plz" {
            let signed: Value = serde_json::from_slice(&body)?;
            let payload = URL_SAFE_NO_PAD.decode(signed["payload"].as_str().unwrap_or_default())?;
            let order: Value = serde_json::from_slice(&payload)?;
            let replaced = order["replaces"].as_str().map(str::to_owned);
            self.state.send_modify(|state| state.replaced = replaced);
        }
        let request = Request::from_parts(head, Full::new(body));
        let response = match fault {
            AcmeFault::Unavailable => Response::builder().status(503).body("<html>".to_owned())?,
            AcmeFault::RateLimited if path == "/order-plz" => {
                let kind = "urn:ietf:params:acme:error:rateLimited";
                let problem = json!({"type": kind, "detail": "too many new orders", "status": 429});
                let response = Response::builder()
                    .status(429)
                    .header("retry-after", 86_400);
                response.body(problem.to_string())?
            }
            AcmeFault::StalledValidation if path.starts_with("/chalZ/") => {
                self.state
                    .send_modify(|state| state.requests.push((path, 0)));
                let mut states = self.state.subscribe();
                states.wait_for(|state| state.fault != fault).await?;
                bail!("the request is lost");
            }
            AcmeFault::Lagging
                if self.totals()[3] > 0
                    && (path.starts_with("/my-order/") || path.starts_with("/certZ/")) =>
            {
                let problem =
                    json!({"type": "urn:ietf:params:acme:error:malformed", "status": 404});
                Response::builder().status(404).body(problem.to_string())?
            }
            AcmeFault::Revoking if path.starts_with("/renewal-info/") => {
                let window =
                    json!({"start": "2020-01-01T00:00:00Z", "end": "2020-01-02T00:00:00Z"});
                Response::new(json!({"suggestedWindow": window}).to_string())
            }
            _ => self.forward(request, fault).await?,
        };
        let entry = (path, response.status().as_u16());
        self.state.send_modify(|state| state.requests.push(entry));
        Ok(response.map(Full::from))
    }

    /// Pebble derives its URLs from `Host`, so they all name this proxy.
    async fn forward(
        &self,
        request: Request<Full<Bytes>>,
        fault: AcmeFault,
    ) -> anyhow::Result<Response<String>> {
        let received = self.server.connect().await?.send(request).await?;
        let mut json: Value = serde_json::from_str(&received.body).unwrap_or_default();
        let mut challenges = json["challenges"].as_array().into_iter().flatten();
        if let Some(challenge) = challenges.find(|it| it["type"] == "http-01") {
            let token = challenge["token"].as_str().map(str::to_owned);
            self.state.send_modify(|state| state.token = token);
        }
        let mut response = Response::builder()
            .status(received.status)
            .body(received.body)?;
        *response.headers_mut() = received.headers;
        response.headers_mut().remove("content-length");
        response.headers_mut().remove("transfer-encoding");
        if fault == AcmeFault::Revoking && json.is_object() {
            if json["newOrder"].is_string() {
                json["renewalInfo"] = json!(self.directory.replace("/dir", "/renewal-info"));
            } else if json["finalize"].is_string() {
                json["replaces"] = json!(self.replaced());
            }
            *response.body_mut() = json.to_string();
        }
        if json["status"] == "invalid" {
            if fault == AcmeFault::EndlessValidation {
                json["status"] = json!("pending");
                response.headers_mut().insert("retry-after", 86_400.into());
            } else if fault == AcmeFault::EmptyErrors {
                let challenges = json.get_mut("challenges").and_then(Value::as_array_mut);
                for challenge in challenges.into_iter().flatten() {
                    challenge["error"] = json!({});
                }
            }
            *response.body_mut() = json.to_string();
        }
        let is_finalized = json["status"] == "valid" && json["finalize"].is_string();
        if let (AcmeFault::Processing(seconds), true) = (fault, is_finalized) {
            json["status"] = json!("processing");
            json["certificate"] = Value::Null;
            *response.body_mut() = json.to_string();
            response.headers_mut().insert("retry-after", seconds.into());
        }
        Ok(response)
    }
}
