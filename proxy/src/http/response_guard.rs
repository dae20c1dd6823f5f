//! Drop guards that record metrics and the access log, and release resources, however an exchange
//! ends.

use super::body::BodyError;
use super::failure::Failure;
use super::retry::grpc_status;
use crate::access_log::AccessLogEntry;
use crate::metrics::{InFlightGuard, RequestMetrics, is_grpc_server_error};
use bytes::Bytes;
use http::StatusCode;
use http_body::Frame;
use std::any::Any;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Context;
use tokio::time::{Instant, Sleep};

/// The gRPC status of an RPC that its client cancelled.
const CANCELLED: u32 = 1;
/// The gRPC status that clients see for an interrupted RPC.
const UNKNOWN: u32 = 2;

/// A guard that records the exchange when it is dropped with the response body.
#[derive(Debug)]
pub struct ResponseGuard {
    metrics: Arc<RequestMetrics>,
    status: StatusCode,
    is_grpc: bool,
    grpc_status: Option<u32>,
    started: Instant,
    deadline: Option<Pin<Box<Sleep>>>,
    /// The attempt that produced the response.
    in_flight: Option<InFlightGuard>,
    log_entry: Option<Box<AccessLogEntry>>,
    /// Whether the body was read to its end.
    complete: bool,
    /// Leases and permits to release at the end.
    _resources: Option<Box<dyn Any + Send>>,
}

impl ResponseGuard {
    /// Creates a guard for the response to a request that arrived at `started`.
    pub fn new<B>(
        metrics: Arc<RequestMetrics>,
        response: &http::Response<B>,
        is_grpc: bool,
        started: Instant,
    ) -> Self {
        Self {
            metrics,
            status: response.status(),
            is_grpc,
            grpc_status: is_grpc.then(|| grpc_status(response.headers())).flatten(),
            started,
            deadline: None,
            in_flight: None,
            log_entry: None,
            complete: false,
            _resources: None,
        }
    }

    /// Sets the deadline for the end of the body.
    pub fn with_deadline(mut self, deadline: Option<Instant>) -> Self {
        self.deadline = deadline.map(|deadline| Box::pin(tokio::time::sleep_until(deadline)));
        self
    }

    /// Attaches the attempt that produced the response, to record its outcome.
    pub fn with_in_flight(mut self, in_flight: InFlightGuard) -> Self {
        self.in_flight = Some(in_flight);
        self
    }

    /// Attaches an access log entry, which is written when the exchange ends.
    pub fn with_log_entry(mut self, log_entry: Option<Box<AccessLogEntry>>) -> Self {
        self.log_entry = log_entry;
        self
    }

    /// Holds `resources` until the exchange ends.
    pub fn with_resources(mut self, resources: impl Any + Send) -> Self {
        self._resources = Some(Box::new(resources));
        self
    }

    /// Returns whether the deadline has passed.
    pub(super) fn poll_deadline(&mut self, context: &mut Context<'_>) -> bool {
        self.deadline
            .as_mut()
            .is_some_and(|deadline| deadline.as_mut().poll(context).is_ready())
    }

    /// Records a frame, an error or the end of the body.
    pub(super) fn on_frame(&mut self, frame: Option<&Result<Frame<Bytes>, BodyError>>) {
        self.complete = match frame {
            Some(Ok(frame)) => frame.is_trailers(),
            Some(Err(_)) => false,
            None => true,
        };
        if let Some(Err(error)) = frame
            && error.is_client_abort()
        {
            return self.on_cancel();
        }
        if let Some(log_entry) = &mut self.log_entry {
            match frame {
                Some(Ok(frame)) => {
                    log_entry.sent.inc_by(data_len(frame));
                }
                Some(Err(_)) => log_entry.mark_reset(),
                None => {}
            }
        }
        match frame {
            Some(Ok(frame)) if self.is_grpc => {
                if let Some(trailers) = frame.trailers_ref() {
                    self.grpc_status = grpc_status(trailers);
                }
            }
            Some(Ok(_)) | None => {}
            Some(Err(error)) => {
                if matches!(error, BodyError::TimedOut) {
                    self.metrics.error(Failure::Timeout.name());
                }
                self.grpc_status = self.is_grpc.then_some(UNKNOWN);
                self.fail();
            }
        }
    }

    /// Returns whether a cancellation would be recorded and the end of the body has not been seen.
    pub(super) fn may_be_unfinished(&self) -> bool {
        (self.log_entry.is_some() || self.is_grpc) && !self.complete
    }

    /// Records that the client left before the end of the body.
    pub(super) fn on_cancel(&mut self) {
        if self.is_grpc {
            self.grpc_status.get_or_insert(CANCELLED);
        }
        if let Some(log_entry) = &mut self.log_entry {
            log_entry.mark_cancelled();
        }
    }

    fn fail(&mut self) {
        if let Some(in_flight) = &mut self.in_flight {
            in_flight.mark_failed();
        }
    }
}

impl Drop for ResponseGuard {
    fn drop(&mut self) {
        self.metrics.finished(self.status, self.started.elapsed());
        if self.grpc_status.is_some_and(is_grpc_server_error) {
            self.fail();
        }
        if self.is_grpc {
            let status = self.grpc_status.unwrap_or(UNKNOWN);
            self.metrics.grpc(status);
            if let Some(log_entry) = &mut self.log_entry {
                log_entry.set_grpc_status(status);
            }
        }
    }
}

/// A guard for a request that awaits its response. Dropping it counts the request as cancelled.
#[derive(Debug)]
pub struct PendingRequest<'a> {
    metrics: &'a RequestMetrics,
    is_grpc: bool,
    started: Instant,
    has_response: bool,
}

impl<'a> PendingRequest<'a> {
    /// Creates a guard for a request that arrived at `started`.
    pub fn new(metrics: &'a RequestMetrics, is_grpc: bool, started: Instant) -> Self {
        Self {
            metrics,
            is_grpc,
            started,
            has_response: false,
        }
    }

    /// Disarms the guard, because a [`ResponseGuard`] records the request instead.
    pub fn disarm(mut self) {
        self.has_response = true;
    }
}

impl Drop for PendingRequest<'_> {
    fn drop(&mut self) {
        if self.has_response {
            return;
        }
        self.metrics.cancelled(self.started.elapsed());
        if self.is_grpc {
            self.metrics.grpc(CANCELLED);
        }
    }
}

/// Returns the number of data bytes in a frame.
pub(super) fn data_len(frame: &Frame<Bytes>) -> u64 {
    frame.data_ref().map_or(0, |data| data.len() as u64)
}
