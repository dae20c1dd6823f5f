//! External and basic authentication, for sidecars and gateways.
//!
//! Every check sees the request as it arrived. The changes that they grant are applied once all
//! have passed. A check that cannot be completed fails the request. An authorizer gets a check for
//! each of the request's `readings`.

mod decision;
mod request;
mod readings;
mod grant;
mod basic;
mod client;
mod grpc;
mod plain;
mod subscription;

pub(crate) use client::{AuthorizerClient, HostRoutes};
pub(crate) use grant::ResponseHeaders;
pub(crate) use request::CheckedRequest;
pub use subscription::subscribe_to_authorizers;

use crate::shared::WorkerContext;
use decision::{CheckError, Rejection};
use grant::Grant;
use http::{Method, Response, StatusCode};
use proxy_core::telemetry::record::Record;
use proxy_core::util::log_throttle::LogThrottle;
use proxy_rules::policy::needs_check;
use proxy_rules::snapshot::{AuthCheck, AuthMethod, ExternalAuth};
use proxy_wire::http::Body;
use readings::Reading;
use std::ops::ControlFlow;
use std::sync::Arc;
use tokio::time::{Instant, timeout_at};

/// Runs the checks of one worker.
#[derive(Debug)]
pub(crate) struct Authenticator {
    shared: WorkerContext,
    client: AuthorizerClient,
    /// By policy.
    log_throttle: LogThrottle<Arc<str>>,
}

impl Authenticator {
    /// Creates an authenticator that sends its checks with `client`.
    pub(crate) fn new(shared: WorkerContext, client: AuthorizerClient) -> Self {
        Self {
            shared,
            client,
            log_throttle: LogThrottle::default(),
        }
    }

    /// Runs the checks that a request needs. Returns the headers to add to its response, or else
    /// the response that rejects it, whose reason is then in `record`.
    pub(crate) async fn enforce(
        &self,
        checks: &[Arc<AuthCheck>],
        mut request: CheckedRequest<'_>,
        record: &mut Record,
    ) -> ControlFlow<Response<Body>, ResponseHeaders> {
        let mut grant = Grant::default();
        for check in checks {
            if let AuthMethod::External(config) = &check.method {
                // The application cannot tell that a request was exempt.
                grant
                    .removed
                    .extend_from_slice(config.response_headers.names());
                request.remove_overrides(config);
            }
            if needs_check(check, request.client, request.head)
                && let Err(rejection) = self.run(check, &mut request, &mut grant).await
            {
                if let Rejection::Unavailable(error) = &rejection {
                    self.log(check, error);
                }
                record.policy = Some((*check.policy).into());
                return ControlFlow::Break(rejection.respond(request.head, record));
            }
        }
        match grant.apply(request.head, request.body) {
            Ok(headers) => ControlFlow::Continue(headers),
            Err(rejection) => {
                if let (Rejection::Unavailable(error), Some(check)) = (&rejection, checks.last()) {
                    self.log(check, error);
                }
                ControlFlow::Break(rejection.respond(request.head, record))
            }
        }
    }

    async fn run(
        &self,
        check: &AuthCheck,
        request: &mut CheckedRequest<'_>,
        grant: &mut Grant,
    ) -> Result<(), Rejection> {
        // The requests inside a tunnel would not be checked.
        if request.head.method == Method::CONNECT {
            return Err(Rejection::status(StatusCode::FORBIDDEN));
        }
        match &check.method {
            AuthMethod::Basic(config) => {
                basic::verify(
                    config,
                    &self.shared.client_keys,
                    &request.head.headers,
                    grant,
                )
                .await
            }
            AuthMethod::External(config) => self.ask_authorizer(config, request, grant).await,
        }
    }

    async fn ask_authorizer(
        &self,
        config: &ExternalAuth,
        request: &mut CheckedRequest<'_>,
        grant: &mut Grant,
    ) -> Result<(), Rejection> {
        let readings = Reading::all(request)?;
        let body = request.buffer_body(config.max_body_bytes).await?;
        let deadline = Instant::now() + config.timeout;
        let mut agreed: Option<Grant> = None;
        for (at, reading) in readings.iter().enumerate() {
            let check = if config.is_grpc {
                grpc::check(
                    config,
                    request,
                    reading,
                    body.clone(),
                    self.shared.identity(),
                )?
            } else {
                plain::check(config, request, reading, body.clone())?
            };
            let sending = self.client.send(&config.authorizer, check, request.routes);
            let response = timeout_at(deadline, sending).await;
            let response = response.map_err(|_| CheckError::Timeout)??;
            let mut own = grant.clone();
            if config.is_grpc {
                grpc::decide(&response, &mut own)?;
            } else {
                plain::decide(config, request, response, &mut own)?;
            }
            if let Some(first) = &mut agreed {
                // The client could otherwise use one reading's privileges for another.
                let is_alias = readings[..at].iter().any(|it| reading.is_alias_of(it));
                if !is_alias && !first.sets_same_values(&own) {
                    return Err(Rejection::status(StatusCode::FORBIDDEN));
                }
                first.merge(own);
            } else {
                agreed = Some(own);
            }
        }
        if let Some(agreed) = agreed {
            *grant = agreed;
        }
        Ok(())
    }

    fn log(&self, check: &AuthCheck, error: &CheckError) {
        let policy = &check.policy;
        if self.log_throttle.should_log(policy.clone(), Instant::now()) {
            let authorizer = check.listener().map(|it| it.trim_start_matches("out/"));
            tracing::warn!(%policy, authorizer, %error, "cannot check the authorization of requests, so they fail");
        }
    }
}
