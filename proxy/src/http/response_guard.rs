//! What is held and counted until an exchange has ended, whichever way it ends.

use super::body::BodyError;
use super::failure::Failure;
use super::retry::grpc_status;
use crate::access_log::Entry;
use crate::metrics::{Flight, RequestMetrics, is_failure};
use bytes::Bytes;
use http::StatusCode;
use http_body::Frame;
use std::any::Any;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Context;
use tokio::time::{Instant, Sleep};

/// gRPC's status of a call that its client gave up.
const CANCELLED: u32 = 1;
/// That of one which was cut off, as gRPC clients see it.
const UNKNOWN: u32 = 2;

/// Counts the exchange when it is dropped with the response's body.
#[derive(Debug)]
pub struct Watch {
    metrics: Arc<RequestMetrics>,
    status: StatusCode,
    grpc: bool,
    grpc_status: Option<u32>,
    started: Instant,
    deadline: Option<Pin<Box<Sleep>>>,
    /// The try that was answered.
    flight: Option<Flight>,
    /// Its line in the access log.
    entry: Option<Box<Entry>>,
    /// Whether all of the body was there.
    complete: bool,
    /// Leases and permits, given back at the end.
    _held: Option<Box<dyn Any + Send>>,
}

impl Watch {
    /// Over a response whose request came at `started`.
    pub fn new<B>(
        metrics: Arc<RequestMetrics>,
        response: &http::Response<B>,
        grpc: bool,
        started: Instant,
    ) -> Self {
        Self {
            metrics,
            status: response.status(),
            grpc,
            grpc_status: grpc.then(|| grpc_status(response.headers())).flatten(),
            started,
            deadline: None,
            flight: None,
            entry: None,
            complete: false,
            _held: None,
        }
    }

    /// The body must have ended by then.
    pub fn until(mut self, deadline: Option<Instant>) -> Self {
        self.deadline = deadline.map(|deadline| Box::pin(tokio::time::sleep_until(deadline)));
        self
    }

    /// Counts the try that was answered with it.
    pub fn counting(mut self, flight: Flight) -> Self {
        self.flight = Some(flight);
        self
    }

    /// Writes the exchange down when it has ended.
    pub fn logging(mut self, entry: Option<Box<Entry>>) -> Self {
        self.entry = entry;
        self
    }

    /// Keeps `held` until the end.
    pub fn holding(mut self, held: impl Any + Send) -> Self {
        self._held = Some(Box::new(held));
        self
    }

    /// Whether the time is over.
    pub(super) fn poll_deadline(&mut self, context: &mut Context<'_>) -> bool {
        self.deadline
            .as_mut()
            .is_some_and(|deadline| deadline.as_mut().poll(context).is_ready())
    }

    /// Looks at what the body brought.
    pub(super) fn saw(&mut self, frame: Option<&Result<Frame<Bytes>, BodyError>>) {
        self.complete = match frame {
            Some(Ok(frame)) => frame.is_trailers(),
            Some(Err(_)) => false,
            None => true,
        };
        if let Some(Err(error)) = frame
            && error.of_client()
        {
            return self.unfinished();
        }
        if let Some(entry) = &mut self.entry {
            match frame {
                Some(Ok(frame)) => {
                    entry.sent.inc_by(size(frame));
                }
                Some(Err(_)) => entry.broke_off(),
                None => {}
            }
        }
        match frame {
            Some(Ok(frame)) if self.grpc => {
                if let Some(trailers) = frame.trailers_ref() {
                    self.grpc_status = grpc_status(trailers);
                }
            }
            Some(Ok(_)) | None => {}
            Some(Err(error)) => {
                if matches!(error, BodyError::TimedOut) {
                    self.metrics.error(Failure::Timeout.name());
                }
                self.grpc_status = self.grpc.then_some(UNKNOWN);
                self.fail();
            }
        }
    }

    /// Whether somebody wants to know if the body has ended, and it was not seen to.
    pub(super) fn may_be_unfinished(&self) -> bool {
        (self.entry.is_some() || self.grpc) && !self.complete
    }

    /// The client has not waited for the body's end.
    pub(super) fn unfinished(&mut self) {
        if self.grpc {
            self.grpc_status.get_or_insert(CANCELLED);
        }
        if let Some(entry) = &mut self.entry {
            entry.cancelled();
        }
    }

    fn fail(&mut self) {
        if let Some(flight) = &mut self.flight {
            flight.failed();
        }
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.metrics.finished(self.status, self.started.elapsed());
        if self.grpc_status.is_some_and(is_failure) {
            self.fail();
        }
        if self.grpc {
            let status = self.grpc_status.unwrap_or(UNKNOWN);
            self.metrics.grpc(status);
            if let Some(entry) = &mut self.entry {
                entry.grpc(status);
            }
        }
    }
}

/// A request that waits for its answer. Dropped before that is there, it is counted without one: its client did not wait.
#[derive(Debug)]
pub struct Waiting<'a> {
    metrics: &'a RequestMetrics,
    grpc: bool,
    started: Instant,
    answered: bool,
}

impl<'a> Waiting<'a> {
    /// It came at `started`.
    pub fn new(metrics: &'a RequestMetrics, grpc: bool, started: Instant) -> Self {
        Self {
            metrics,
            grpc,
            started,
            answered: false,
        }
    }

    /// From now on a [`Watch`] counts it.
    pub fn answered(mut self) {
        self.answered = true;
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        if self.answered {
            return;
        }
        self.metrics.unanswered(self.started.elapsed());
        if self.grpc {
            self.metrics.grpc(CANCELLED);
        }
    }
}

/// Bytes of a body in a frame.
pub(super) fn size(frame: &Frame<Bytes>) -> u64 {
    frame.data_ref().map_or(0, |data| data.len() as u64)
}
