//! The kinds of xDS client abuse, and the expected result of each.

use std::pin::Pin;
use std::time::Duration;

use anyhow::{Context, bail, ensure};
use bytes::{BufMut, Bytes, BytesMut};
use maille_tests::xds_stream::{self, XdsStream};
use prost::Message;
use tokio::task::{JoinSet, spawn_blocking};
use tonic::Status;
use xds_api::envoy::service::discovery::v3::DeltaDiscoveryRequest;
use xds_api::generated::google::rpc;
use xds_api::generated::maille::v1 as api;
use xds_api::type_url::TypeUrl;

use super::Fixture;
use super::bystanders::{backend, initial_requests};

/// Time for one response, in a debug build on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);

type AbuseFuture<'a> = Pin<Box<dyn Future<Output = anyhow::Result<String>> + Send + 'a>>;

/// One kind of misbehaviour.
pub(super) struct AbuseCase {
    pub(super) what: &'static str,
    pub(super) node: &'static str,
    pub(super) commit: for<'a> fn(&'a Fixture, &'a str) -> AbuseFuture<'a>,
    /// Text that the client's result must contain.
    pub(super) expected: &'static str,
    /// Text that a log line with the client's node id must contain.
    pub(super) logged: Option<&'static str>,
}

macro_rules! offence {
    ($what:literal, $node:literal, $commit:path, $expected:literal, $logged:expr) => {
        AbuseCase {
            what: $what,
            node: $node,
            commit: |site, name| Box::pin($commit(site, name)),
            expected: $expected,
            logged: $logged,
        }
    };
}

pub(super) const ALL: [AbuseCase; 12] = [
    offence!(
        "17 MiB in one request",
        "large",
        oversize,
        "OutOfRange: Error, decoded message length too large",
        Some("too large")
    ),
    offence!(
        "no protobuf",
        "garbled",
        malformed,
        "InvalidArgument: invalid discovery request",
        Some("invalid discovery request")
    ),
    offence!(
        "a message cut short",
        "short",
        truncated,
        "Internal: Unexpected EOF",
        None
    ),
    offence!(
        "compressed unasked",
        "packed",
        compressed,
        "Internal: protocol error",
        None
    ),
    offence!(
        "1,000 unknown types",
        "odd-types",
        unknown_types,
        "silence, and is served",
        Some("ignoring a request for an unsupported resource type")
    ),
    offence!(
        "1,000 wrong nonces",
        "odd-nonces",
        wrong_nonces,
        "silence, and is served",
        None
    ),
    offence!(
        "1,000 pings",
        "pinging",
        pings,
        "an answer to each, and is served",
        None
    ),
    offence!(
        "another's node id",
        "someone",
        another_node,
        "PermissionDenied",
        None
    ),
    offence!(
        "a million names",
        "greedy",
        many_names,
        "InvalidArgument: a stream may subscribe to at most 100000 names",
        Some("at most 100000 names")
    ),
    offence!(
        "names of a kilobyte",
        "long-names",
        long_names,
        "InvalidArgument: a resource name may have at most 1024 bytes",
        Some("at most 1024 bytes")
    ),
    offence!(
        "NACKs for ever",
        "stubborn",
        nacks,
        "one response a change",
        Some("client rejected a config update")
    ),
    offence!(
        "300 streams in a storm",
        "storm",
        storm,
        "300 first responses",
        None
    ),
];

/// Opens a stream normally and receives its initial resources.
async fn open_subscribed(fixture: &Fixture, node: &str) -> anyhow::Result<XdsStream> {
    let mut stream = open_bare(fixture).await?;
    for request in initial_requests(node, "offender") {
        stream.send(&request)?;
    }
    wait_until_served(&mut stream).await?;
    Ok(stream)
}

async fn open_bare(fixture: &Fixture) -> anyhow::Result<XdsStream> {
    let server = fixture.cluster.controllers[0].address("xds");
    XdsStream::open(fixture.abuser_tls.clone(), server).await
}

/// ACKs responses until one contains endpoints.
async fn wait_until_served(stream: &mut XdsStream) -> anyhow::Result<()> {
    let receive = async {
        loop {
            let response = stream.response().await?;
            stream.send(&xds_stream::ack(&response))?;
            if response.type_url == TypeUrl::Endpoints.as_str() && !response.resources.is_empty() {
                return anyhow::Ok(());
            }
        }
    };
    tokio::time::timeout(TIMEOUT, receive)
        .await
        .context("not served")?
}

/// Subscribes to the endpoints again, to check that the stream still works.
async fn check_still_served(stream: &mut XdsStream) -> anyhow::Result<String> {
    stream.send(&xds_stream::subscribe(TypeUrl::Endpoints, &["*"]))?;
    wait_until_served(stream).await?;
    Ok("silence, and is served".to_owned())
}

async fn close_status(stream: &mut XdsStream) -> anyhow::Result<String> {
    let status = tokio::time::timeout(TIMEOUT, stream.closed()).await;
    Ok(format_status(&status.context("the stream was not closed")?))
}

/// Sends `requests` and returns the closing status, which may arrive before the last is sent.
async fn send_and_await_close(
    stream: &mut XdsStream,
    requests: impl IntoIterator<Item = DeltaDiscoveryRequest>,
) -> anyhow::Result<String> {
    for request in requests {
        if stream.send(&request).is_err() {
            break;
        }
    }
    close_status(stream).await
}

fn format_status(status: &Status) -> String {
    format!("{:?}: {}", status.code(), status.message())
}

/// Builds a gRPC frame with an arbitrary flag, length and body.
fn framed(flag: u8, length: usize, body: &[u8]) -> anyhow::Result<Bytes> {
    let mut bytes = BytesMut::with_capacity(body.len() + 5);
    bytes.put_u8(flag);
    bytes.put_u32(u32::try_from(length)?);
    bytes.put_slice(body);
    Ok(bytes.freeze())
}

async fn oversize(fixture: &Fixture, node: &str) -> anyhow::Result<String> {
    let mut stream = open_subscribed(fixture, node).await?;
    let length = 17 << 20;
    stream.send_raw(framed(0, length, &vec![0; length])?)?;
    close_status(&mut stream).await
}

async fn malformed(fixture: &Fixture, node: &str) -> anyhow::Result<String> {
    let mut stream = open_subscribed(fixture, node).await?;
    stream.send_raw(framed(0, 64, &[0xff; 64])?)?;
    close_status(&mut stream).await
}

async fn truncated(fixture: &Fixture, _: &str) -> anyhow::Result<String> {
    let mut stream = open_bare(fixture).await?;
    stream.send_raw(framed(0, 100, &[0; 10])?)?;
    stream.close()?;
    close_status(&mut stream).await
}

async fn compressed(fixture: &Fixture, _: &str) -> anyhow::Result<String> {
    let mut stream = open_bare(fixture).await?;
    stream.send_raw(framed(1, 10, &[0; 10])?)?;
    close_status(&mut stream).await
}

async fn unknown_types(fixture: &Fixture, node: &str) -> anyhow::Result<String> {
    let mut stream = open_subscribed(fixture, node).await?;
    for number in 0..1000 {
        let request = DeltaDiscoveryRequest {
            type_url: format!("type.googleapis.com/no.such.Type{number}"),
            resource_names_subscribe: vec!["*".to_owned()],
            ..Default::default()
        };
        stream.send(&request)?;
    }
    check_still_served(&mut stream).await
}

async fn wrong_nonces(fixture: &Fixture, node: &str) -> anyhow::Result<String> {
    let mut stream = open_subscribed(fixture, node).await?;
    for number in 0..1000 {
        let request = DeltaDiscoveryRequest {
            type_url: TypeUrl::Endpoints.to_string(),
            response_nonce: format!("wrong-{number}"),
            ..Default::default()
        };
        stream.send(&request)?;
    }
    check_still_served(&mut stream).await
}

/// Envoy can be configured to send keepalive pings, for which some gRPC servers close the
/// connection.
async fn pings(fixture: &Fixture, node: &str) -> anyhow::Result<String> {
    let mut stream = open_subscribed(fixture, node).await?;
    let pongs = async {
        for _ in 0..1000 {
            stream.ping().await?;
        }
        anyhow::Ok(())
    };
    tokio::time::timeout(TIMEOUT, pongs).await??;
    check_still_served(&mut stream).await?;
    Ok("an answer to each, and is served".to_owned())
}

async fn another_node(fixture: &Fixture, _: &str) -> anyhow::Result<String> {
    let mut stream = open_bare(fixture).await?;
    send_and_await_close(&mut stream, initial_requests("bench/client-1", "client")).await
}

async fn many_names(fixture: &Fixture, node: &str) -> anyhow::Result<String> {
    let batches = (0..20).map(|batch| {
        let names: Vec<String> = (0..50_000)
            .map(|number| format!("out/n-{batch}-{number}.bench:80"))
            .collect();
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        let request = xds_stream::subscribe(TypeUrl::Listener, &names).encode_to_vec();
        framed(0, request.len(), &request)
    });
    // This takes seconds, and the task also runs the well-behaved clients.
    let batches = spawn_blocking(|| batches.collect::<anyhow::Result<Vec<_>>>()).await??;
    let mut stream = open_subscribed(fixture, node).await?;
    for batch in batches {
        stream.send_raw(batch)?;
    }
    close_status(&mut stream).await
}

async fn long_names(fixture: &Fixture, node: &str) -> anyhow::Result<String> {
    let mut stream = open_subscribed(fixture, node).await?;
    stream.send(&xds_stream::subscribe(
        TypeUrl::Listener,
        &["n".repeat(1025).as_str()],
    ))?;
    close_status(&mut stream).await
}

/// NACKs twenty changes. Each must be sent once and never repeated.
async fn nacks(fixture: &Fixture, node: &str) -> anyhow::Result<String> {
    let mut stream = open_subscribed(fixture, node).await?;
    let changes = 20;
    for change in 0..changes {
        fixture.cluster.apply(&backend(1000 + change)).await?;
        let response = tokio::time::timeout(TIMEOUT, stream.response()).await??;
        let mut nack = xds_stream::ack(&response);
        nack.error_detail = Some(rpc::Status {
            code: 3,
            message: "it is not to my liking".to_owned(),
            ..Default::default()
        });
        stream.send(&nack)?;
    }
    // The next response must be for this request, not a repeat of a rejected one.
    stream.send(&xds_stream::subscribe(TypeUrl::Route, &["*"]))?;
    let next = tokio::time::timeout(TIMEOUT, async {
        loop {
            let response = stream.response().await?;
            stream.send(&xds_stream::ack(&response))?;
            if !response.resources.is_empty() {
                return anyhow::Ok(response);
            }
        }
    });
    let next = next.await??;
    // The well-behaved clients' rounds change the endpoints too.
    let type_url = TypeUrl::parse(&next.type_url);
    ensure!(
        matches!(type_url, Some(TypeUrl::Route | TypeUrl::Endpoints)),
        "{next:?}"
    );
    let mut admin = fixture.cluster.any_admin().await?;
    let proxies = admin
        .proxies(api::ProxiesRequest::default())
        .await?
        .into_inner()
        .proxies;
    let proxy = proxies
        .iter()
        .find(|item| item.node == node)
        .context("the client is not listed")?;
    if type_url == Some(TypeUrl::Route) {
        ensure!(proxy.last_nack.contains("not to my liking"), "{proxy:?}");
    }
    Ok("one response a change; `maille proxies` has its text".to_owned())
}

/// Opens 30 connections at a time, and closes each after its first response.
async fn storm(fixture: &Fixture, node: &str) -> anyhow::Result<String> {
    let (total, concurrency) = (300, 30);
    let mut completed = 0;
    for _ in 0..total / concurrency {
        let mut streams = JoinSet::new();
        for _ in 0..concurrency {
            let (tls, node) = (fixture.abuser_tls.clone(), node.to_owned());
            let server = fixture.cluster.controllers[0].address("xds");
            streams.spawn(async move {
                let mut stream = XdsStream::open(tls, server).await?;
                for request in initial_requests(&node, "offender") {
                    stream.send(&request)?;
                }
                stream.response().await?;
                anyhow::Ok(())
            });
        }
        while let Some(item) = streams.join_next().await {
            match item? {
                Ok(()) => completed += 1,
                Err(error) => bail!("after {completed}: {error:#}"),
            }
        }
    }
    Ok(format!("{completed} first responses"))
}
