//! The limit on the requests that one client has in flight.

use crate::gateway::limits::client_key;
use bytes::Bytes;
use http_body::{Frame, SizeHint};
use parking_lot::Mutex;
use proxy_rules::snapshot::ClientLimit;
use proxy_wire::http::{Body, BodyError};
use std::collections::HashMap;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

/// The name of a policy, and a client.
type ClientKey = (Arc<str>, IpAddr);

/// The requests in flight on all workers. Has entries only for clients with a request.
#[derive(Clone, Debug, Default)]
pub(in crate::gateway) struct ClientRequests(Arc<Mutex<HashMap<ClientKey, u32>>>);

/// A guard that counts one request as in flight.
#[derive(Debug)]
pub(super) struct RequestPermit {
    requests: ClientRequests,
    key: ClientKey,
}

impl ClientRequests {
    /// Counts a request, unless its client is at the limit.
    pub(super) fn acquire(&self, limit: &ClientLimit, client: IpAddr) -> Option<RequestPermit> {
        let key = (limit.policy.clone(), client_key(client));
        let open = *self
            .0
            .lock()
            .entry(key.clone())
            .and_modify(|open| *open += 1)
            .or_insert(1);
        let requests = self.clone();
        // A refused request drops its permit, which corrects the count.
        let permit = RequestPermit { requests, key };
        (open <= limit.max_requests).then_some(permit)
    }
}

impl RequestPermit {
    /// Keeps the request counted until its response has ended.
    pub(super) fn attach_to(self, response: &mut Body) {
        if !http_body::Body::is_end_stream(response) {
            response.adapt(|content| CountedBody {
                content,
                _permit: self,
            });
        }
    }
}

impl Drop for RequestPermit {
    fn drop(&mut self) {
        let mut requests = self.requests.0.lock();
        match requests.get_mut(&self.key) {
            Some(open) if *open > 1 => *open -= 1,
            _ => {
                requests.remove(&self.key);
            }
        }
    }
}

#[derive(Debug)]
struct CountedBody {
    content: Body,
    _permit: RequestPermit,
}

impl http_body::Body for CountedBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        Pin::new(&mut self.content).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.content.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.content.size_hint()
    }
}
