//! Connection pinning for connection-based authentication (NTLM, Negotiate). An upstream connection
//! that one client has authenticated must not serve another (RFC 4559 §6).

use super::client::pool::{Http1Pool, Pooled};
use http::header::{AUTHORIZATION, PROXY_AUTHORIZATION};
use http::{HeaderMap, Request};
use parking_lot::{Mutex, MutexGuard};
use std::sync::{Arc, OnceLock};

/// The schemes that authenticate a connection rather than a request.
const SCHEMES: [&str; 2] = ["NTLM", "Negotiate"];

/// Connections, each with the pool that identifies its server.
type PinnedConnections = Vec<(Arc<Http1Pool>, Pooled)>;

/// A request extension: the client has authenticated its connection, or is doing so. Holds the
/// upstream connections pinned to this client, which close with the client's connection.
#[derive(Debug, Clone, Default)]
pub struct ConnectionAuth(Arc<Mutex<PinnedConnections>>);

impl ConnectionAuth {
    /// Adds the extension to a request. `slot` is the state of the client's connection, and is
    /// empty until the first credentials arrive.
    pub(super) fn mark<B>(request: &mut Request<B>, slot: &OnceLock<Self>) {
        let auth = if uses_connection_auth(request.headers()) {
            Some(slot.get_or_init(Self::default))
        } else {
            slot.get()
        };
        if let Some(auth) = auth {
            request.extensions_mut().insert(auth.clone());
        }
    }

    /// Returns the state for a request. An unmarked request with credentials cannot be linked to
    /// others of its client, so it gets a single-use connection.
    pub(super) fn from_request<B>(request: &Request<B>) -> Option<Self> {
        let marked = request.extensions().get::<Self>().cloned();
        marked.or_else(|| uses_connection_auth(request.headers()).then(Self::default))
    }

    /// Returns whether the client has an open connection to the server of `pool`.
    pub(super) fn has_connection(&self, pool: &Arc<Http1Pool>) -> bool {
        self.position(pool).1.is_some()
    }

    /// Takes the client's connection to the server of `pool`.
    pub(super) fn take(&self, pool: &Arc<Http1Pool>) -> Option<Pooled> {
        let (mut connections, position) = self.position(pool);
        Some(connections.swap_remove(position?).1)
    }

    /// Pins a connection for the client's next request.
    pub(super) fn put(&self, pool: Arc<Http1Pool>, connection: Pooled) {
        self.lock().push((pool, connection));
    }

    /// Finds the connection to the server of `pool`. Also drops closed connections, because
    /// endpoints come and go.
    fn position(
        &self,
        pool: &Arc<Http1Pool>,
    ) -> (MutexGuard<'_, PinnedConnections>, Option<usize>) {
        let mut connections = self.lock();
        connections.retain(|(_, (connection, _))| connection.is_usable());
        let position = connections
            .iter()
            .position(|(owner, _)| Arc::ptr_eq(owner, pool));
        (connections, position)
    }

    fn lock(&self) -> MutexGuard<'_, PinnedConnections> {
        self.0.lock()
    }
}

/// Returns whether a request has connection-based credentials.
fn uses_connection_auth(headers: &HeaderMap) -> bool {
    let authorization = headers.get_all(AUTHORIZATION).into_iter();
    let mut credentials = authorization.chain(headers.get_all(PROXY_AUTHORIZATION));
    credentials.any(|value| {
        let bytes = value.as_bytes().trim_ascii_start();
        let scheme = bytes.split(u8::is_ascii_whitespace).next();
        let is_scheme = |known: &str| {
            scheme.is_some_and(|scheme| scheme.eq_ignore_ascii_case(known.as_bytes()))
        };
        SCHEMES.into_iter().any(is_scheme)
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use http::{HeaderName, HeaderValue};

    #[test]
    fn only_ntlm_and_negotiate_authenticate_a_connection() {
        let check = |name: HeaderName, credentials: &'static str, expected: bool| {
            let mut headers = HeaderMap::new();
            headers.insert(name, HeaderValue::from_static(credentials));
            assert_eq!(uses_connection_auth(&headers), expected, "{credentials}");
        };
        check(AUTHORIZATION, "NTLM TlRMTVNTUAAB", true);
        check(AUTHORIZATION, "negotiate YIIJ", true);
        check(PROXY_AUTHORIZATION, "Negotiate YIIJ", true);
        check(AUTHORIZATION, "Basic bnRsbTpudGxt", false);
        check(AUTHORIZATION, "Bearer NTLM", false);
        check(AUTHORIZATION, "", false);
    }

    #[test]
    fn requests_share_auth_state_after_the_first_credentials() {
        let slot = OnceLock::new();
        let marked = |credentials: Option<&'static str>| {
            let mut request = Request::new(());
            if let Some(credentials) = credentials {
                let credentials = HeaderValue::from_static(credentials);
                request.headers_mut().insert(AUTHORIZATION, credentials);
            }
            ConnectionAuth::mark(&mut request, &slot);
            request.extensions().get::<ConnectionAuth>().cloned()
        };
        assert!(marked(None).is_none());
        assert!(marked(Some("Basic bnRsbTpudGxt")).is_none());
        let auth = marked(Some("NTLM TlRMTVNTUAAB")).unwrap();
        let next = marked(None).unwrap();
        assert!(Arc::ptr_eq(&auth.0, &next.0));
    }
}
