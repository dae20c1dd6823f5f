//! The two sides of an HTTP/2 message.

use std::future::poll_fn;

use anyhow::{Context, ensure};
use bytes::Bytes;
use h2::client::ResponseFuture;
use h2::server::SendResponse;
use h2::{RecvStream, SendStream};
use http::{HeaderMap, HeaderValue, Response};

use super::Protocol;

/// Far above the default windows of all streams together, so that it never blocks one.
pub(super) const CONNECTION_WINDOW: u32 = 1 << 30;
/// Lets a stalled stream hold any number of small frames.
pub(super) const DATA_FRAME_BUDGET: usize = usize::MAX / 2;

pub(super) fn content_type(protocol: Protocol) -> &'static str {
    match protocol {
        Protocol::Grpc => "application/grpc",
        _ => "application/octet-stream",
    }
}

fn response_trailers(protocol: Protocol) -> Option<HeaderMap> {
    let mut trailers = HeaderMap::new();
    trailers.insert("grpc-status", HeaderValue::from(0));
    (protocol == Protocol::Grpc).then_some(trailers)
}

pub(super) enum FrameWriter {
    /// A response whose head is sent with its first data.
    Head(SendResponse<Bytes>, Protocol),
    /// A body, and the trailers that end it.
    Body(SendStream<Bytes>, Option<HeaderMap>),
}

impl FrameWriter {
    /// Sends data as flow control permits, and then ends the message if `is_last`.
    pub(super) async fn send(&mut self, mut data: Bytes, is_last: bool) -> anyhow::Result<()> {
        let (body, trailers) = loop {
            match self {
                Self::Body(body, trailers) => break (body, trailers),
                Self::Head(respond, protocol) => {
                    let head = Response::builder().header("content-type", content_type(*protocol));
                    let body = respond.send_response(head.body(())?, false)?;
                    *self = Self::Body(body, response_trailers(*protocol));
                }
            }
        };
        while !data.is_empty() {
            body.reserve_capacity(data.len());
            while body.capacity() == 0 {
                let granted = poll_fn(|context| body.poll_capacity(context)).await;
                granted.context("the stream was reset")??;
            }
            body.send_data(data.split_to(body.capacity().min(data.len())), false)?;
        }
        if is_last {
            match trailers.take() {
                Some(trailers) => body.send_trailers(trailers)?,
                None => body.send_data(Bytes::new(), true)?,
            }
        }
        Ok(())
    }
}

pub(super) enum FrameReader {
    /// A response whose head has not been read.
    Head(ResponseFuture, Protocol),
    /// A body, and the trailers that must end it.
    Body(RecvStream, Option<HeaderMap>),
}

impl FrameReader {
    /// Returns the next bytes of the body, or `None` at its end.
    pub(super) async fn receive(&mut self) -> anyhow::Result<Option<Bytes>> {
        let (body, expected) = loop {
            match self {
                Self::Body(body, trailers) => break (body, trailers),
                Self::Head(response, protocol) => {
                    let (head, body) = response.await?.into_parts();
                    ensure!(head.status == 200, "{head:?}");
                    *self = Self::Body(body, response_trailers(*protocol));
                }
            }
        };
        let Some(data) = body.data().await.transpose()? else {
            let trailers = body.trailers().await?;
            ensure!(trailers == *expected, "the trailers are {trailers:?}");
            return Ok(None);
        };
        body.flow_control().release_capacity(data.len())?;
        Ok(Some(data))
    }
}
