//! The loads with minimal requests. `comparison::ordinary` has the others.

use maille_tests::load::LoadProtocol::{self, *};

/// One row of the table.
#[derive(Clone, Copy)]
pub(crate) struct Case {
    pub(crate) name: &'static str,
    pub(crate) kind: LoadProtocol,
    /// Connections, or gRPC streams.
    pub(crate) workers: usize,
    /// Requests a second, or `None` for as many as possible.
    pub(crate) rate: Option<u32>,
}

pub(crate) const HTTP1: Case = case("http1-16", Http1, 16);
pub(crate) const GRPC: Case = case("grpc-16", Grpc, 16);
pub(crate) const TCP: Case = case("tcp-echo", TcpEcho, 16);

pub(crate) const ALL: [Case; 9] = [
    HTTP1,
    case("http1-128", Http1, 128),
    GRPC,
    case("grpc-128", Grpc, 128),
    case("http1-64k", Http1LargeResponse, 16),
    case("http1-connect", Http1NewConnection, 16),
    Case {
        rate: Some(1_000),
        ..case("http1-paced", Http1, 16)
    },
    TCP,
    case("tcp-bulk", TcpBulk, 2),
];

pub(crate) const fn case(name: &'static str, kind: LoadProtocol, workers: usize) -> Case {
    Case {
        name,
        kind,
        workers,
        rate: None,
    }
}
