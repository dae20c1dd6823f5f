//! Logins that hold for a connection and not for one request (NTLM, Negotiate): what the proxy connects to the application for
//! such a client must serve no other (RFC 4559 §6).

use super::pool::{Pool, Pooled};
use http::header::{AUTHORIZATION, PROXY_AUTHORIZATION};
use http::{HeaderMap, Request};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

/// The schemes by which a connection is logged in.
const SCHEMES: [&str; 2] = ["NTLM", "Negotiate"];

/// Connections, each with the pool that identifies its server.
type Connections = Vec<(Arc<Pool>, Pooled)>;

/// In a request's extensions: its client logs in, or has done so, on the connection that it came on. Keeps the applications'
/// connections that are this client's alone, and ends them with its own.
#[derive(Debug, Clone, Default)]
pub struct Login(Arc<Mutex<Connections>>);

impl Login {
    /// Marks a request that came on a client's connection. `own` is empty until there is a login on that.
    pub(super) fn mark<B>(request: &mut Request<B>, own: &OnceLock<Self>) {
        let login = match logs_in(request.headers()) {
            true => Some(own.get_or_init(Self::default)),
            false => own.get(),
        };
        if let Some(login) = login {
            request.extensions_mut().insert(login.clone());
        }
    }

    /// That of a request. Where nobody knows which others are of the same client, it is this one's alone, and its connection ends
    /// with it.
    pub(super) fn of<B>(request: &Request<B>) -> Option<Self> {
        let marked = request.extensions().get::<Self>().cloned();
        marked.or_else(|| logs_in(request.headers()).then(Self::default))
    }

    /// Returns whether the client has an open connection to the server of `pool`.
    pub(super) fn has_connection(&self, pool: &Arc<Pool>) -> bool {
        self.position(pool).1.is_some()
    }

    /// Takes the client's connection to the server of `pool`.
    pub(super) fn take(&self, pool: &Arc<Pool>) -> Option<Pooled> {
        let (mut kept, position) = self.position(pool);
        Some(kept.swap_remove(position?).1)
    }

    /// Keeps a connection for the client's next request.
    pub(super) fn keep(&self, pool: Arc<Pool>, connection: Pooled) {
        self.kept().push((pool, connection));
    }

    /// Also drops the closed connections, because endpoints come and go.
    fn position(&self, pool: &Arc<Pool>) -> (MutexGuard<'_, Connections>, Option<usize>) {
        let mut kept = self.kept();
        kept.retain(|(_, (connection, _))| connection.is_usable());
        let position = kept.iter().position(|(own, _)| Arc::ptr_eq(own, pool));
        (kept, position)
    }

    fn kept(&self) -> MutexGuard<'_, Connections> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Whether a request logs in the connection that it is sent on.
fn logs_in(headers: &HeaderMap) -> bool {
    let own = headers.get_all(AUTHORIZATION).into_iter();
    let mut credentials = own.chain(headers.get_all(PROXY_AUTHORIZATION));
    credentials.any(|value| {
        let words = value.as_bytes().trim_ascii_start();
        let scheme = words.split(u8::is_ascii_whitespace).next();
        let is = |known: &str| scheme.is_some_and(|one| one.eq_ignore_ascii_case(known.as_bytes()));
        SCHEMES.into_iter().any(is)
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use http::{HeaderName, HeaderValue};

    #[test]
    fn only_some_schemes_log_a_connection_in() {
        let check = |name: HeaderName, credentials: &'static str, expected: bool| {
            let mut headers = HeaderMap::new();
            headers.insert(name, HeaderValue::from_static(credentials));
            assert_eq!(logs_in(&headers), expected, "{credentials}");
        };
        check(AUTHORIZATION, "NTLM TlRMTVNTUAAB", true);
        check(AUTHORIZATION, "negotiate YIIJ", true);
        check(PROXY_AUTHORIZATION, "Negotiate YIIJ", true);
        check(AUTHORIZATION, "Basic bnRsbTpudGxt", false);
        check(AUTHORIZATION, "Bearer NTLM", false);
        check(AUTHORIZATION, "", false);
    }

    #[test]
    fn a_connections_requests_are_one_logins_from_the_first_credentials_on() {
        let own = OnceLock::new();
        let marked = |credentials: Option<&'static str>| {
            let mut request = Request::new(());
            if let Some(credentials) = credentials {
                let credentials = HeaderValue::from_static(credentials);
                request.headers_mut().insert(AUTHORIZATION, credentials);
            }
            Login::mark(&mut request, &own);
            request.extensions().get::<Login>().cloned()
        };
        assert!(marked(None).is_none());
        assert!(marked(Some("Basic bnRsbTpudGxt")).is_none());
        let login = marked(Some("NTLM TlRMTVNTUAAB")).unwrap();
        let next = marked(None).unwrap();
        assert!(Arc::ptr_eq(&login.0, &next.0));
    }
}
