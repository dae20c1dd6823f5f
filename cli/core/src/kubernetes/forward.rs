//! Port forwarding to a pod through the API server, without a local listener.

use std::io::{Error, ErrorKind};
use std::time::Duration;

use http::StatusCode;
use k8s_openapi::api::core::v1::Pod;
use kube::{Api, Client};
use tokio::io::{AsyncRead, AsyncWrite};

/// A bidirectional byte stream.
pub trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}

/// A pod's port. The pod need not declare it, and it may be bound to the pod's loopback only.
#[derive(Clone)]
pub struct PodPort {
    pods: Box<Api<Pod>>,
    /// The timeout for setting up the forwarding.
    timeout: Duration,
    name: String,
    port: u16,
}

impl PodPort {
    pub(super) fn new(
        client: Client,
        timeout: Duration,
        namespace: &str,
        name: &str,
        port: u16,
    ) -> PodPort {
        PodPort {
            pods: Box::new(Api::namespaced(client, namespace)),
            timeout,
            name: name.to_owned(),
            port,
        }
    }

    /// Returns the name of the pod.
    pub fn pod(&self) -> &str {
        &self.name
    }

    /// Opens a connection. If nothing listens in the pod, the connection opens and closes
    /// immediately.
    ///
    /// # Errors
    /// Fails if the API server rejects the forwarding, or times out.
    pub async fn connect(&self) -> std::io::Result<Box<dyn Duplex>> {
        let ports = [self.port];
        let forwarding = self.pods.portforward(&self.name, &ports);
        let forwarded = tokio::time::timeout(self.timeout, forwarding).await?;
        let mut forwarded = forwarded.map_err(forward_error)?;
        let stream = forwarded.take_stream(self.port);
        let stream = stream.ok_or_else(|| Error::from(ErrorKind::NotConnected))?;
        Ok(Box::new(stream))
    }
}

fn forward_error(error: kube::Error) -> Error {
    match error {
        kube::Error::Api(status) if status.code == StatusCode::FORBIDDEN => {
            let text = "port forwarding is forbidden: you need the `get` and `create` permissions on pods/portforward (see docs/guides/admin-access.md)";
            Error::new(ErrorKind::PermissionDenied, text)
        }
        error => Error::other(error),
    }
}

impl std::fmt::Display for PodPort {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "pod {}", self.name)
    }
}

impl std::fmt::Debug for PodPort {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}:{}", self.name, self.port)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn forbidden_is_distinguished_from_a_missing_pod() {
        let kind = |code: StatusCode| {
            let status = kube::core::Status::failure("", "").with_code(code.as_u16());
            forward_error(kube::Error::Api(status.into())).kind()
        };
        assert_eq!(kind(StatusCode::FORBIDDEN), ErrorKind::PermissionDenied);
        assert_eq!(kind(StatusCode::NOT_FOUND), ErrorKind::Other);
    }
}
