//! Builds the API client, with the credentials that kubectl would use.

use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use futures_util::future::BoxFuture;
use http::{Request, Response, StatusCode};
use kube::client::retry::RetryPolicy;
use kube::client::{AuthError, Body, ClientBuilder};
use kube::config::ExecConfig;
use kube::{Client, Config};
use tokio::sync::Mutex;
use tower::buffer::BufferLayer;
use tower::retry::RetryLayer;

use super::exec_plugin::{self, Credential};
use super::x509_v1;
use crate::failure::{Exit, Failure, Outcome};

const MAX_RETRIES: u32 = 3;
const MIN_RETRY_DELAY: Duration = Duration::from_millis(250);
/// The usual `Retry-After` of an API server that limits the rate of requests.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(1);
/// kube's own limit. Retries need a service that can be cloned, which a queue provides.
const MAX_QUEUED_REQUESTS: usize = 1024;

/// Builds a client, and runs the kubeconfig's exec plugin if it has one.
pub(super) async fn build(mut config: Config) -> Outcome<Client> {
    let user = &mut config.auth_info;
    let has_other_credential = user.token.is_some()
        || user.token_file.is_some()
        || user.username.is_some()
        || user.auth_provider.is_some();
    let Some(plugin) = user.exec.take().filter(|_| !has_other_credential) else {
        return from_config(config);
    };
    let session = AuthSession::start(&config, &plugin).await?;
    let namespace = config.default_namespace.clone();
    let service = RenewingService(Arc::new(RenewalState {
        config,
        plugin,
        session: Mutex::new(session),
    }));
    Ok(Client::new(service, namespace))
}

fn from_config(config: Config) -> Outcome<Client> {
    x509_v1::allow_if_used(&config.auth_info);
    with_brief_retries(config).map_err(|error| match error {
        // The command of an `auth-provider`. kube's message quotes its arguments and output.
        kube::Error::Auth(AuthError::AuthExecRun { out, .. }) => {
            let status = out.status;
            let message = format!("the kubeconfig's auth-provider command failed ({status})");
            Failure::new(Exit::Refused, message)
        }
        error => Failure::new(Exit::Refused, "cannot use the kubeconfig").caused_by(error),
    })
}

/// Builds a client that repeats a request after 429, 503 or 504 for at most three seconds. kube's
/// own retries take minutes, so a timeout would end them, and hide the server's reason.
fn with_brief_retries(mut config: Config) -> Result<Client, kube::Error> {
    config.default_retry = false;
    let policy = RetryPolicy::new(MIN_RETRY_DELAY, MAX_RETRY_DELAY, MAX_RETRIES, false);
    let policy = policy.expect("the minimum delay is below the maximum");
    let client = ClientBuilder::try_from(config)?
        .with_layer(&BufferLayer::new(MAX_QUEUED_REQUESTS))
        .with_layer(&RetryLayer::new(policy));
    Ok(client.build())
}

/// A client with one credential from the plugin.
#[derive(Clone)]
struct AuthSession {
    client: Client,
    credential: Arc<Credential>,
}

impl AuthSession {
    async fn start(config: &Config, plugin: &ExecConfig) -> Outcome<AuthSession> {
        let credential = exec_plugin::credential(plugin).await.map_err(|message| {
            Failure::new(Exit::Refused, message)
                .hint("log in to the cluster again, or select another --context")
        })?;
        let mut config = config.clone();
        let user = &mut config.auth_info;
        user.token = credential.token.clone().map(Into::into);
        if let (Some(certificate), Some(key)) = (
            &credential.client_certificate_data,
            &credential.client_key_data,
        ) {
            user.client_certificate_data = Some(STANDARD.encode(certificate));
            user.client_key_data = Some(STANDARD.encode(key).into());
        }
        let client = from_config(config)?;
        Ok(AuthSession { client, credential })
    }
}

/// A service that renews its session when the credential expires or is rejected, as client-go does.
struct RenewingService(Arc<RenewalState>);

struct RenewalState {
    config: Config,
    plugin: ExecConfig,
    session: Mutex<AuthSession>,
}

impl RenewalState {
    async fn session(&self) -> Outcome<AuthSession> {
        let mut session = self.session.lock().await;
        if session.credential.needs_renewal() {
            *session = AuthSession::start(&self.config, &self.plugin).await?;
        }
        Ok(session.clone())
    }
}

impl tower_service::Service<Request<Body>> for RenewingService {
    type Response = Response<Body>;
    type Error = Box<dyn std::error::Error + Send + Sync>;
    type Future = BoxFuture<'static, Result<Self::Response, Self::Error>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let shared = Arc::clone(&self.0);
        Box::pin(async move {
            let session = shared.session().await?;
            let response = session.client.send(request).await?;
            if response.status() == StatusCode::UNAUTHORIZED {
                session.credential.mark_rejected();
            }
            Ok(response)
        })
    }
}
