//! Ties a request's record, deadline and resources to its response body, however that ends.

use super::embedded_status::EmbeddedStatus;
use super::{Body, BodyError};
use crate::http::failure::{Failure, ResponseStyle};
use crate::http::failure_response;
use crate::http::headers::grpc_status;
use bytes::Bytes;
use http::Response;
use http_body::{Body as _, Frame};
use proxy_core::telemetry::record::{EndReason, Record, RecordKind};
use proxy_core::telemetry::recorder::{GRPC_CANCELLED, GRPC_UNKNOWN, Recorder};
use std::pin::Pin;
use std::task::Context;
use tokio::time::{Instant, Sleep};

/// Leases and permits that an exchange holds until it ends.
pub trait ExchangeResources: std::fmt::Debug + Send {
    /// Receives the record of the ended exchange.
    fn on_end(&self, record: &Record);
}

/// A guard that completes the request's record when it is dropped with the response body.
#[derive(Debug)]
pub struct ResponseGuard {
    recorder: Box<Recorder>,
    deadline: Option<Pin<Box<Sleep>>>,
    /// Whether the body was read to its end.
    pub(in crate::http) complete: bool,
    /// Set if the protocol sends its status at the end of the body.
    embedded: Option<Box<EmbeddedStatus>>,
    resources: Option<Box<dyn ExchangeResources>>,
}

impl ResponseGuard {
    /// Creates a guard for the request that `recorder` records.
    pub fn new(recorder: Box<Recorder>) -> Self {
        Self {
            recorder,
            deadline: None,
            complete: false,
            embedded: None,
            resources: None,
        }
    }

    /// Sets the deadline for the end of the body.
    pub fn with_deadline(mut self, deadline: Option<Instant>) -> Self {
        self.deadline = deadline.map(|deadline| Box::pin(tokio::time::sleep_until(deadline)));
        self
    }

    /// Holds `resources` until the exchange ends.
    pub fn with_resources(mut self, resources: impl ExchangeResources + 'static) -> Self {
        self.resources = Some(Box::new(resources));
        self
    }

    /// Records the head of `response`, and moves the guard into its body.
    pub fn attach(mut self, response: Response<Body>) -> Response<Body> {
        let record = &mut self.recorder.record;
        record.status = Some(response.status());
        if record.kind == RecordKind::Http {
            self.embedded = EmbeddedStatus::for_response(response.headers());
        }
        if record.kind == RecordKind::Grpc || self.embedded.is_some() {
            record.grpc_status = grpc_status(response.headers());
        }
        match &mut record.in_flight {
            Some(in_flight) if !response.body().is_end_stream() => in_flight.start_streaming(),
            in_flight => *in_flight = None,
        }
        if record.reason.is_none() {
            record.first_byte = Some(record.started.elapsed());
        }
        response.map(|body| body.with_guard(self))
    }

    /// Records `failure`, and returns its error response with the guard attached.
    pub fn fail(mut self, failure: Failure, style: ResponseStyle) -> Response<Body> {
        self.recorder.record.reason = Some(EndReason::Failed(failure.name()));
        self.attach(failure_response(failure, style))
    }

    /// Returns whether the deadline has passed.
    pub(in crate::http) fn poll_deadline(&mut self, context: &mut Context<'_>) -> bool {
        self.deadline
            .as_mut()
            .is_some_and(|deadline| deadline.as_mut().poll(context).is_ready())
    }

    /// Records a frame, an error or the end of the body.
    pub(in crate::http) fn on_frame(&mut self, frame: Option<&Result<Frame<Bytes>, BodyError>>) {
        self.complete = frame.is_none_or(|frame| frame.as_ref().is_ok_and(Frame::is_trailers));
        let record = &mut self.recorder.record;
        let is_grpc = record.kind == RecordKind::Grpc;
        match frame {
            None => {}
            Some(Ok(frame)) => {
                if let Some(details) = &record.details {
                    details.sent.inc_by(data_len(frame));
                }
                if let Some(in_flight) = &record.in_flight {
                    in_flight.group().server_bytes.inc_by(data_len(frame));
                }
                if let Some((embedded, data)) = self.embedded.as_mut().zip(frame.data_ref()) {
                    record.grpc_status = embedded.read(data).or(record.grpc_status);
                }
                if let Some(trailers) = frame.trailers_ref().filter(|_| is_grpc) {
                    record.grpc_status = grpc_status(trailers);
                }
            }
            Some(Err(error)) if error.is_client_abort() => self.on_cancel(),
            Some(Err(error)) => {
                record.grpc_status = is_grpc.then_some(GRPC_UNKNOWN);
                record.reason.get_or_insert(match error {
                    BodyError::TimedOut => EndReason::Failed(Failure::Timeout.name()),
                    BodyError::Revoked => EndReason::Revoked,
                    _ => EndReason::Reset,
                });
            }
        }
    }

    /// Records that the client left before the end of the body.
    pub(in crate::http) fn on_cancel(&mut self) {
        let record = &mut self.recorder.record;
        record.reason.get_or_insert(EndReason::Cancelled);
        if record.kind == RecordKind::Grpc {
            record.grpc_status.get_or_insert(GRPC_CANCELLED);
        }
    }
}

impl Drop for ResponseGuard {
    fn drop(&mut self) {
        if let Some(resources) = &self.resources {
            resources.on_end(&self.recorder.record);
        }
    }
}

/// Returns the number of data bytes in a frame.
pub(in crate::http) fn data_len(frame: &Frame<Bytes>) -> u64 {
    frame.data_ref().map_or(0, |data| data.len() as u64)
}
