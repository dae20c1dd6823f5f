//! The demo gRPC service, with a unary and a server-streaming method. It is written directly on
//! tonic, so that the demo needs no protoc.

use std::convert::Infallible;
use std::future::{Ready, ready};
use std::pin::Pin;

use cli_core::failure::Outcome;
use futures_util::Stream;
use http::{Request, Response};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use tokio::net::TcpStream;
use tonic::body::Body;
use tonic::server::{Grpc, ServerStreamingService, UnaryService};
use tonic::{Code, Status};
use tonic_prost::ProstCodec;

use crate::args::Server;

use super::reply::{EchoReply, HelloRequest};
use super::serve;

/// The unary method.
pub(super) const HELLO_PATH: &str = "/demo.Greeter/Hello";
/// The streaming method.
pub(super) const STREAM_PATH: &str = "/demo.Greeter/Stream";
/// gRPC health checking: <https://github.com/grpc/grpc/blob/master/doc/health-checking.md>.
const HEALTH_PATH: &str = "/grpc.health.v1.Health/Check";
/// Number of messages in a stream.
pub(super) const STREAM_LENGTH: usize = 3;

pub(super) async fn run(args: &Server) -> Outcome {
    let name = args.name.clone();
    serve(args, async move |stream: TcpStream| {
        let service = service_fn(|request| handle(Greeter { name: name.clone() }, request));
        // Client disconnects are not errors of the server.
        let _ignored = hyper::server::conn::http2::Builder::new(TokioExecutor::new())
            .serve_connection(TokioIo::new(stream), service)
            .await;
    })
    .await
}

async fn handle(
    mut greeter: Greeter,
    request: Request<Incoming>,
) -> Result<Response<Body>, Infallible> {
    let path = request.uri().path().to_string();
    let mut grpc = Grpc::new(ProstCodec::<EchoReply, HelloRequest>::default());
    Ok(match path.as_str() {
        HEALTH_PATH => {
            let mut grpc = Grpc::new(ProstCodec::<HealthResponse, ()>::default());
            grpc.unary(AlwaysServing, request).await
        }
        HELLO_PATH => grpc.unary(&mut greeter, request).await,
        STREAM_PATH => grpc.server_streaming(&mut greeter, request).await,
        other => Status::new(Code::Unimplemented, format!("unknown method {other}")).into_http(),
    })
}

#[derive(Clone, PartialEq, prost::Message)]
struct HealthResponse {
    #[prost(int32, tag = "1")]
    status: i32,
}

/// A health service that always reports `SERVING`.
struct AlwaysServing;

impl UnaryService<()> for AlwaysServing {
    type Response = HealthResponse;
    type Future = ResponseFuture<HealthResponse>;

    fn call(&mut self, _request: tonic::Request<()>) -> Self::Future {
        const SERVING: i32 = 1;
        ready(Ok(tonic::Response::new(HealthResponse { status: SERVING })))
    }
}

struct Greeter {
    name: String,
}

impl Greeter {
    fn reply(&self, request: tonic::Request<HelloRequest>) -> EchoReply {
        let (metadata, _, hello) = request.into_parts();
        EchoReply::new(&self.name, &metadata.into_headers(), hello.body)
    }
}

type ResponseFuture<T> = Ready<Result<tonic::Response<T>, Status>>;
type ReplyStream = Pin<Box<dyn Stream<Item = Result<EchoReply, Status>> + Send>>;

impl UnaryService<HelloRequest> for &mut Greeter {
    type Response = EchoReply;
    type Future = ResponseFuture<EchoReply>;

    fn call(&mut self, request: tonic::Request<HelloRequest>) -> Self::Future {
        ready(Ok(tonic::Response::new(self.reply(request))))
    }
}

impl ServerStreamingService<HelloRequest> for &mut Greeter {
    type Response = EchoReply;
    type ResponseStream = ReplyStream;
    type Future = ResponseFuture<ReplyStream>;

    fn call(&mut self, request: tonic::Request<HelloRequest>) -> Self::Future {
        let replies = vec![Ok(self.reply(request)); STREAM_LENGTH];
        let replies: ReplyStream = Box::pin(futures_util::stream::iter(replies));
        ready(Ok(tonic::Response::new(replies)))
    }
}
