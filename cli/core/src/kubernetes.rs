//! Kubernetes API client, configured by the user's kubeconfig. Objects are JSON, or are read into
//! the types of [`objects`].

pub mod objects;
pub mod node;
pub mod pod;
pub mod service;

mod exec_plugin;
mod x509_v1;

mod client;
mod forward;
mod kubeconfig;
mod typed;

use futures_util::AsyncBufRead;
use std::path::PathBuf;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use http::{Method, Request};
use jiff::Timestamp;
use jiff::fmt::rfc2822;
use kube::client::Body;
use kube::config::{KubeConfigOptions, Kubeconfig, KubeconfigError};
use kube::core::Status;
use serde_json::Value;

use crate::args::connection::KubernetesArgs;
use crate::failure::{Exit, Failure, Outcome};

pub use forward::{Duplex, PodPort};
use objects::{ObjectExt, Pod};
pub use typed::{MalformedObject, path};

/// Limits the wait for a server that accepts the connection but does not respond.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Covers the whole response. A page of the largest objects arrives within seconds.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Objects per page, so that a large cluster's pods need not fit in one response.
const PAGE_SIZE: usize = 500;
/// Identifies an RBAC denial. Admission errors, such as Pod Security's, have the same status code.
const RBAC_DENIAL: &str = "cannot create resource";

/// A client for one cluster, with the user's credentials.
#[derive(Clone)]
pub struct Kubernetes {
    client: kube::Client,
    /// The timeout of each request.
    timeout: Duration,
}

impl std::fmt::Debug for Kubernetes {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Kubernetes").finish_non_exhaustive()
    }
}

impl Kubernetes {
    /// Reads the kubeconfig and runs its credential plugin. Does not contact the API server.
    ///
    /// # Errors
    /// Fails if the kubeconfig is missing or unusable.
    pub fn open(target: &KubernetesArgs) -> LocalBoxFuture<'_, Outcome<Kubernetes>> {
        // Boxed, so that the future is compiled in this crate and not in each caller's.
        Box::pin(async move {
            let mut config = load_config(target).await?;
            config.connect_timeout = Some(CONNECT_TIMEOUT);
            Ok(Kubernetes {
                client: client::build(config).await?,
                timeout: REQUEST_TIMEOUT,
            })
        })
    }

    /// Returns the namespace of the kubeconfig's context. Fails if the kubeconfig is missing or
    /// unusable.
    pub async fn namespace(target: &KubernetesArgs) -> Outcome<String> {
        Ok(load_config(target).await?.default_namespace)
    }

    /// Returns whether there is a kubeconfig where kubectl searches for one.
    pub(crate) fn is_configured() -> bool {
        let has_env = std::env::var_os("KUBECONFIG").is_some_and(|paths| !paths.is_empty());
        let default_path = std::env::home_dir().map(|home: PathBuf| home.join(".kube/config"));
        has_env || default_path.is_some_and(|path| path.is_file())
    }

    /// Returns the context that kubectl would use, if any.
    pub(crate) fn current_context() -> Option<String> {
        let context = default_kubeconfig().ok()?.current_context;
        context.filter(|name| !name.is_empty())
    }

    /// Returns the server's version and clock. Fails if the server does not respond.
    pub async fn version(&self) -> Outcome<(Value, Option<Timestamp>)> {
        let call = async {
            let request = Request::get("/version").body(Body::empty());
            let request = request.map_err(kube::Error::HttpError)?;
            let response = self.with_timeout(self.client.send(request)).await?;
            let date = response.headers().get(http::header::DATE);
            let date = date.and_then(|date| date.to_str().ok());
            let date = date.and_then(|date| rfc2822::parse(date).ok());
            let version = self.request(Method::GET, "/version", Vec::new()).await?;
            Ok((version, date.map(|date| date.timestamp())))
        };
        call.await
            .map_err(|error| api_failure("cannot read the Kubernetes version", error))
    }

    /// Gets the object at a path such as `/api/v1/namespaces/a/pods/b`, or `None` on 404.
    ///
    /// # Errors
    /// Fails if the server does not respond, or denies the request.
    pub async fn get(&self, path: &str) -> Outcome<Option<Value>> {
        match self.request(Method::GET, path, Vec::new()).await {
            Ok(value) => Ok(Some(value)),
            Err(kube::Error::Api(status)) if status.code == 404 => Ok(None),
            Err(error) => Err(api_failure(&format!("cannot read {path}"), error)),
        }
    }

    /// Lists all pages of a path such as `/api/v1/pods?labelSelector=…`. Empty for an unknown kind.
    ///
    /// # Errors
    /// Fails if the server does not respond, or denies the request.
    pub async fn list(&self, path: &str) -> Outcome<Vec<Value>> {
        Ok(self.list_known(path).await?.unwrap_or_default())
    }

    /// Like [`Kubernetes::list`], but returns `None` for an unknown kind.
    pub async fn list_known(&self, path: &str) -> Outcome<Option<Vec<Value>>> {
        let mut items = Vec::new();
        let mut token = String::new();
        let separator = if path.contains('?') { '&' } else { '?' };
        loop {
            let page = format!("{path}{separator}limit={PAGE_SIZE}&continue={token}");
            let Some(mut response) = self.get(&page).await? else {
                return Ok(None);
            };
            // The server may not be an API server, so tolerate any JSON.
            if let Some(Value::Array(found)) = response.get_mut("items").map(Value::take) {
                items.extend(found.into_iter().filter(Value::is_object));
            }
            match response["metadata"]["continue"].as_str() {
                Some(next_token) if !next_token.is_empty() => next_token.clone_into(&mut token),
                _ => return Ok(Some(items)),
            }
        }
    }

    /// Like [`Kubernetes::list`], for an optional API such as `route.openshift.io/v1`. If the
    /// cluster lacks that API, the list is empty even for a user without permissions.
    pub async fn list_if_served(&self, api: &str, resource: &str) -> Outcome<Vec<Value>> {
        let result = self.list(&format!("/apis/{api}/{resource}")).await;
        if result.is_err() && matches!(self.get(&format!("/apis/{api}")).await, Ok(None)) {
            return Ok(Vec::new());
        }
        result
    }

    /// Streams a container's log. `options` is a query string, such as `follow=true`.
    pub async fn log(
        &self,
        pod: &Pod,
        container: &str,
        options: &str,
    ) -> Outcome<impl AsyncBufRead + use<>> {
        let namespace = pod.namespace();
        let name = pod.name();
        let path = format!(
            "/api/v1/namespaces/{namespace}/pods/{name}/log?container={container}&{options}"
        );
        let call = async {
            let request = Request::get(&path)
                .body(Vec::new())
                .map_err(kube::Error::HttpError)?;
            self.with_timeout(self.client.request_stream(request)).await
        };
        let context = format!("cannot read the log of {namespace}/{name}");
        call.await.map_err(|error| api_failure(&context, error))
    }

    /// Posts an object, as review APIs require. Fails if the server does not respond, or rejects
    /// it.
    pub async fn post(&self, path: &str, object: &Value) -> Outcome<Value> {
        let body = object.to_string().into_bytes();
        let call = self.request(Method::POST, path, body).await;
        call.map_err(|error| api_failure(&format!("cannot post to {path}"), error))
    }

    /// Creates an object at a path such as `/api/v1/namespaces` as a dry run. Returns the reason
    /// for its rejection, or `None` if it would be admitted.
    ///
    /// # Errors
    /// Fails if the server does not respond, does not know the kind, or the user may not create it.
    pub async fn dry_run_rejection(&self, path: &str, object: &Value) -> Outcome<Option<String>> {
        let dry_run_path = format!("{path}?dryRun=All");
        let body = object.to_string().into_bytes();
        match self.request(Method::POST, &dry_run_path, body).await {
            Ok(_) => Ok(None),
            Err(kube::Error::Api(status)) if is_admission_error(&status) => {
                Ok(Some(status.message.clone()))
            }
            Err(error) => Err(api_failure(
                &format!("cannot dry-run a request to {path}"),
                error,
            )),
        }
    }

    /// Returns a pod's port, reached by port forwarding through the API server.
    pub fn port(&self, namespace: &str, pod: &str, port: u16) -> PodPort {
        PodPort::new(self.client.clone(), self.timeout, namespace, pod, port)
    }

    async fn request(
        &self,
        method: Method,
        path: &str,
        body: Vec<u8>,
    ) -> Result<Value, kube::Error> {
        let request = Request::builder().method(method).uri(path);
        let request = request.header(http::header::CONTENT_TYPE, "application/json");
        let request = request.body(body).map_err(kube::Error::HttpError)?;
        self.with_timeout(self.client.request(request)).await
    }

    async fn with_timeout<T>(
        &self,
        call: impl Future<Output = Result<T, kube::Error>>,
    ) -> Result<T, kube::Error> {
        let timed_out = |elapsed| kube::Error::Service(Box::new(elapsed));
        let call = tokio::time::timeout(self.timeout, call);
        call.await.map_err(timed_out)?
    }
}

/// Reads the kubeconfig that kubectl uses by default.
fn default_kubeconfig() -> Result<Kubeconfig, KubeconfigError> {
    kubeconfig::read_kubeconfigs(&std::env::var_os("KUBECONFIG").unwrap_or_default())
}

/// Returns whether a dry run was rejected because of the object, not the user, the path or the
/// server's health.
fn is_admission_error(status: &Status) -> bool {
    match status.code {
        401 | 404 | 429 | 503 | 504 => false,
        403 => !status.message.contains(RBAC_DENIAL),
        _ => true,
    }
}

/// Loads the client config of the selected context.
async fn load_config(target: &KubernetesArgs) -> Outcome<kube::Config> {
    let options = KubeConfigOptions {
        context: target.context.clone(),
        ..KubeConfigOptions::default()
    };
    let load_failure = |error: KubeconfigError| {
        if let KubeconfigError::ParseNoProxy(cause) = error {
            return Failure::new(Exit::Refused, format!("cannot parse NO_PROXY: {cause}"))
                .hint("list only names, addresses and CIDRs, with one comma between them");
        }
        // The first line includes the causes. Further lines quote the file, secrets included.
        let error = error.to_string();
        let reason = error.lines().next().unwrap_or_default();
        let message = format!("cannot load the kubeconfig: {reason}");
        Failure::new(Exit::NotFound, message)
            .hint("select a kubeconfig with --kubeconfig or KUBECONFIG, and a context with --context; `kubectl config get-contexts` lists the contexts")
    };
    let file = match &target.kubeconfig {
        Some(path) => kubeconfig::read_file(path),
        None => default_kubeconfig(),
    };
    let file = file.map_err(load_failure)?;
    let config = kubeconfig::client_config(file, &options).await;
    config.map_err(load_failure)
}

/// Maps an API error to an exit code and a hint. This is the only such mapping.
fn api_failure(context: &str, error: kube::Error) -> Failure {
    match error {
        kube::Error::Api(status) => {
            let (exit, hint) = match status.code {
                401 => (
                    Exit::Denied,
                    Some("log in to the cluster again, or select another --context"),
                ),
                403 => (
                    Exit::Denied,
                    Some("ask a cluster administrator for this permission"),
                ),
                404 => (Exit::NotFound, None),
                429 | 500.. => (
                    Exit::Unreachable,
                    Some("the API server is overloaded or unhealthy; try again"),
                ),
                _ => (Exit::Refused, None),
            };
            let failure = Failure::new(exit, format!("{context}: {}", status.message));
            match hint {
                Some(hint) => failure.hint(hint),
                None => failure,
            }
        }
        error => {
            // Use only the root cause, because each level repeats its source.
            let mut cause: &dyn std::error::Error = &error;
            while let Some(source) = cause.source() {
                cause = source;
            }
            let message = format!("{context}: the API server is unreachable: {cause}");
            Failure::new(Exit::Unreachable, message)
                .hint("test the connection with `kubectl cluster-info`, or select another cluster with --context")
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::future::{Pending, Ready, ready};
    use std::task::{Context, Poll};

    use super::*;

    /// An API server that accepts every request and never responds.
    struct HangingServer;

    impl tower_service::Service<Request<Body>> for HangingServer {
        type Response = http::Response<Body>;
        type Error = std::io::Error;
        type Future = Pending<std::io::Result<http::Response<Body>>>;

        fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<std::io::Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn call(&mut self, _: Request<Body>) -> Self::Future {
            std::future::pending()
        }
    }

    #[tokio::test]
    async fn requests_time_out_if_the_server_hangs() {
        let kubernetes = Kubernetes {
            client: kube::Client::new(HangingServer, "default"),
            timeout: Duration::from_millis(10),
        };
        let version = kubernetes.version().await.unwrap_err();
        assert_eq!(version.exit(), Exit::Unreachable, "{version}");
        let object = kubernetes.get("/api/v1/nodes/a").await.unwrap_err();
        assert_eq!(object.exit(), Exit::Unreachable, "{object}");
        let port = kubernetes.port("shop", "web", 4790).connect().await;
        let port = port.err().map(|error| error.kind());
        assert_eq!(port, Some(std::io::ErrorKind::TimedOut));
    }

    /// A server that responds to every request with the same text.
    struct FixedResponse(&'static str);

    impl tower_service::Service<Request<Body>> for FixedResponse {
        type Response = http::Response<Body>;
        type Error = std::io::Error;
        type Future = Ready<std::io::Result<http::Response<Body>>>;

        fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<std::io::Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn call(&mut self, _: Request<Body>) -> Self::Future {
            ready(Ok(http::Response::new(Body::from(
                self.0.as_bytes().to_vec(),
            ))))
        }
    }

    #[tokio::test]
    async fn malformed_list_response_yields_no_objects() {
        for body in ["\"no list\"", "[]", "{}", "{\"items\": [\"no object\"]}"] {
            let kubernetes = Kubernetes {
                client: kube::Client::new(FixedResponse(body), "default"),
                timeout: REQUEST_TIMEOUT,
            };
            let found = kubernetes.list("/api/v1/pods").await.unwrap();
            assert!(found.is_empty(), "{body}: {found:?}");
        }
    }

    #[tokio::test]
    async fn one_malformed_object_fails_a_typed_list() {
        let list = async |body| {
            let kubernetes = Kubernetes {
                client: kube::Client::new(FixedResponse(body), "default"),
                timeout: REQUEST_TIMEOUT,
            };
            kubernetes.list_in::<Pod>(Some("shop")).await
        };
        let pods = list(r#"{"items": [{"metadata": {"name": "a"}, "newField": 1}]}"#).await;
        assert_eq!(pods.unwrap()[0].name(), "a");
        let failure = list(r#"{"items": [{}, {"spec": {"hostNetwork": "yes"}}]}"#).await;
        let failure = failure.unwrap_err();
        assert!(failure.is_caused_by::<MalformedObject>(), "{failure}");
        let text = failure.to_string();
        assert!(text.contains("/api/v1/namespaces/shop/pods"), "{text}");
    }

    #[test]
    fn overloaded_server_maps_to_unreachable() {
        let check = |code: u16, expected: Exit| {
            let status = Status::failure("no", "").with_code(code);
            let failure = api_failure("read it", kube::Error::Api(status.boxed()));
            assert_eq!(failure.exit(), expected, "{code}");
        };
        check(403, Exit::Denied);
        check(422, Exit::Refused);
        check(429, Exit::Unreachable);
        check(504, Exit::Unreachable);
    }

    #[test]
    fn rbac_denial_is_not_an_admission_error() {
        let check = |code: u16, message: &str, expected: bool| {
            let status = Status::failure(message, "").with_code(code);
            assert_eq!(is_admission_error(&status), expected, "{message}");
        };
        let rbac_denial = "pods is forbidden: User \"a\" cannot create resource \"pods\" in API group \"\" in the namespace \"default\"";
        check(403, rbac_denial, false);
        let admission_denial = "pods \"a\" is forbidden: violates PodSecurity \"baseline:latest\": non-default capabilities";
        check(403, admission_denial, true);
        check(400, "admission webhook \"a\" denied the request", true);
        check(401, "Unauthorized", false);
        check(503, "etcd cluster is unavailable", false);
        check(404, "namespaces \"default\" not found", false);
    }

    #[tokio::test]
    async fn a_syntax_error_in_a_kubeconfig_does_not_quote_its_secrets() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(
            file.path(),
            "users:\n- user:\n    token: SECRET\n   bad: [\n",
        )
        .unwrap();
        let target = KubernetesArgs {
            context: None,
            kubeconfig: Some(file.path().to_owned()),
            control_plane_namespace: String::new(),
            is_requested: false,
        };
        let error = Kubernetes::namespace(&target)
            .await
            .unwrap_err()
            .to_string();
        assert!(
            error.contains("line 4") && !error.contains("SECRET"),
            "{error}"
        );
    }

    #[tokio::test]
    async fn namespace_comes_from_the_selected_context() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let text = "
clusters: [{name: c, cluster: {server: 'http://127.0.0.1:1'}}]
users: [{name: u, user: {}}]
contexts:
- {name: a, context: {cluster: c, user: u, namespace: shop}}
- {name: b, context: {cluster: c, user: u}}
current-context: a
";
        std::fs::write(file.path(), text).unwrap();
        for (context, expected) in [(None, "shop"), (Some("b"), "default")] {
            let target = KubernetesArgs {
                context: context.map(str::to_owned),
                kubeconfig: Some(file.path().to_owned()),
                control_plane_namespace: String::new(),
                is_requested: false,
            };
            assert_eq!(Kubernetes::namespace(&target).await.unwrap(), expected);
        }
    }
}
