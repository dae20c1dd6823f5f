//! gRPC health checks: `grpc.health.v1.Health/Check`. The two messages are
//! specified in <https://github.com/grpc/grpc/blob/master/doc/health-checking.md>.

use super::probe::HealthCheckError;
use super::transport::Transport;
use hyper_util::rt::TokioIo;
use prost::Message;
use std::future::ready;
use std::net::SocketAddr;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::Endpoint;
use tonic::{Code, Request, Status};
use tonic_prost::ProstCodec;
use tower::service_fn;

const METHOD: &str = "/grpc.health.v1.Health/Check";
/// The response contains a single number.
const MAX_RESPONSE_SIZE: usize = 1_024;

#[derive(Clone, PartialEq, Message)]
struct HealthCheckRequest {
    #[prost(string, tag = "1")]
    service: String,
}

#[derive(Clone, PartialEq, Message)]
struct HealthCheckResponse {
    #[prost(enumeration = "ServingStatus", tag = "1")]
    status: i32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
enum ServingStatus {
    Unknown = 0,
    Serving = 1,
    NotServing = 2,
    ServiceUnknown = 3,
}

impl ServingStatus {
    /// Returns the name that gRPC tools print.
    fn as_str(self) -> &'static str {
        match self {
            Self::Unknown => "UNKNOWN",
            Self::Serving => "SERVING",
            Self::NotServing => "NOT_SERVING",
            Self::ServiceUnknown => "SERVICE_UNKNOWN",
        }
    }
}

/// Succeeds if `service` is `SERVING`. Each check opens a new connection, because accepting one is
/// part of the check.
pub(super) async fn check(
    address: SocketAddr,
    transport: &Transport,
    service: &str,
) -> Result<(), HealthCheckError> {
    let mut stream = Some(TokioIo::new(transport.connect(address, b"h2").await?));
    let connector = service_fn(move |_| ready(stream.take().ok_or("the connection was closed")));
    let endpoint =
        Endpoint::from_shared(format!("http://{address}")).map_err(HealthCheckError::Connect)?;
    let channel = endpoint
        .connect_with_connector(connector)
        .await
        .map_err(HealthCheckError::Connect)?;
    let mut client = Grpc::new(channel).max_decoding_message_size(MAX_RESPONSE_SIZE);
    client.ready().await.map_err(HealthCheckError::Connect)?;
    let request = HealthCheckRequest {
        service: service.to_owned(),
    };
    let codec: ProstCodec<HealthCheckRequest, HealthCheckResponse> = ProstCodec::default();
    let method = PathAndQuery::from_static(METHOD);
    let result = client.unary(Request::new(request), method, codec).await;
    let response = result.map_err(|status| to_failure(&status, service))?;
    match response.into_inner().status() {
        ServingStatus::Serving => Ok(()),
        other => Err(HealthCheckError::NotServing(other.as_str())),
    }
}

fn to_failure(status: &Status, service: &str) -> HealthCheckError {
    match status.code() {
        Code::Unimplemented => HealthCheckError::NoHealthService,
        Code::NotFound => HealthCheckError::NoSuchService(service.to_owned()),
        code => HealthCheckError::Rpc {
            code,
            text: status.message().to_owned(),
        },
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use std::collections::HashMap;
    use std::convert::Infallible;
    use std::sync::Arc;
    use tokio::net::TcpListener;
    use tokio_stream::wrappers::TcpListenerStream;
    use tonic::Response;
    use tonic::body::Body;
    use tonic::codegen::{Service, http};
    use tonic::server::{Grpc as Server, NamedService, UnaryService};
    use tonic::service::Routes;
    use tonic::transport::server::Server as GrpcServer;

    /// A gRPC health service with a fixed status for each known service.
    #[derive(Clone)]
    struct FakeHealth(Arc<HashMap<&'static str, i32>>);

    impl NamedService for FakeHealth {
        const NAME: &'static str = "grpc.health.v1.Health";
    }

    impl UnaryService<HealthCheckRequest> for FakeHealth {
        type Response = HealthCheckResponse;
        type Future = std::future::Ready<Result<Response<HealthCheckResponse>, Status>>;

        fn call(&mut self, request: Request<HealthCheckRequest>) -> Self::Future {
            let status = self.0.get(request.get_ref().service.as_str());
            std::future::ready(match status {
                Some(status) => Ok(Response::new(HealthCheckResponse { status: *status })),
                None => Err(Status::not_found("unknown service")),
            })
        }
    }

    impl Service<http::Request<Body>> for FakeHealth {
        type Response = http::Response<Body>;
        type Error = Infallible;
        type Future =
            std::pin::Pin<Box<dyn Future<Output = Result<Self::Response, Infallible>> + Send>>;

        fn poll_ready(
            &mut self,
            _: &mut std::task::Context<'_>,
        ) -> std::task::Poll<Result<(), Infallible>> {
            std::task::Poll::Ready(Ok(()))
        }

        fn call(&mut self, request: http::Request<Body>) -> Self::Future {
            let health = self.clone();
            Box::pin(async move {
                if request.uri().path() != METHOD {
                    return Ok(Status::unimplemented("no such method").into_http());
                }
                let codec: ProstCodec<HealthCheckResponse, HealthCheckRequest> =
                    ProstCodec::default();
                Ok(Server::new(codec).unary(health, request).await)
            })
        }
    }

    async fn listen() -> (SocketAddr, TcpListenerStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        (address, TcpListenerStream::new(listener))
    }

    async fn outcome(address: SocketAddr, service: &str) -> String {
        match check(address, &Transport::Plaintext, service).await {
            Ok(()) => "healthy".to_owned(),
            Err(failure) => failure.to_string(),
        }
    }

    #[tokio::test]
    async fn only_serving_is_healthy() {
        let statuses = [
            ("", 1),
            ("shop.Orders", 2),
            ("shop.Old", 0),
            ("shop.New", 9),
        ];
        let (address, incoming) = listen().await;
        let health = FakeHealth(Arc::new(statuses.into()));
        let server = GrpcServer::builder().add_service(health);
        tokio::spawn(server.serve_with_incoming(incoming));
        for (service, expected) in [
            ("", "healthy"),
            ("shop.Orders", "the gRPC health status is NOT_SERVING"),
            ("shop.Old", "the gRPC health status is UNKNOWN"),
            // An undefined status decodes as the default.
            ("shop.New", "the gRPC health status is UNKNOWN"),
            (
                "shop.None",
                "the gRPC health service does not know the service \"shop.None\"",
            ),
        ] {
            assert_eq!(outcome(address, service).await, expected, "for {service:?}");
        }
    }

    #[tokio::test]
    async fn missing_health_service_is_reported() {
        let (address, incoming) = listen().await;
        let server = GrpcServer::builder().add_routes(Routes::default());
        tokio::spawn(server.serve_with_incoming(incoming));
        let expected =
            "the application does not implement the gRPC health service (grpc.health.v1.Health)";
        assert_eq!(outcome(address, "").await, expected);
    }

    #[tokio::test]
    async fn refused_connection_is_unhealthy() {
        let (address, incoming) = listen().await;
        drop(incoming);
        let actual = outcome(address, "").await;
        assert!(
            actual.starts_with("cannot reach the application: "),
            "{actual}"
        );
        assert!(actual.contains("refused"), "{actual}");
    }
}
