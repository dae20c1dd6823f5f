//! The reply of the demo servers, in JSON and protobuf: server name, client identity and echo.

use http::HeaderMap;
use serde::{Deserialize, Serialize};

/// The header that passes the verified client identity to the application.
const XFCC: &str = "x-forwarded-client-cert";

/// A server's reply.
#[derive(Clone, PartialEq, prost::Message, Serialize, Deserialize)]
pub(super) struct EchoReply {
    #[prost(string, tag = "1")]
    pub(super) server: String,
    /// The XFCC header as received, or empty if it was absent.
    #[prost(string, tag = "2")]
    pub(super) xfcc: String,
    /// The request's body.
    #[prost(string, tag = "3")]
    pub(super) echo: String,
}

impl EchoReply {
    /// Creates the reply of `server` to a request with these headers.
    pub(super) fn new(server: &str, headers: &HeaderMap, echo: String) -> EchoReply {
        let xfcc = headers.get(XFCC).and_then(|value| value.to_str().ok());
        EchoReply {
            server: server.to_owned(),
            xfcc: xfcc.unwrap_or_default().to_owned(),
            echo,
        }
    }
}

/// A gRPC request.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct HelloRequest {
    #[prost(string, tag = "1")]
    pub(super) body: String,
}

/// Returns the `URI` of the last XFCC element, which is the nearest client, or `-`.
pub(super) fn client_identity(xfcc: &str) -> String {
    let nearest = xfcc.rsplit(',').next().unwrap_or_default();
    let uri = nearest
        .split(';')
        .find_map(|part| part.trim().strip_prefix("URI="));
    uri.map_or_else(|| "-".to_string(), |uri| uri.trim_matches('"').to_string())
}

#[cfg(test)]
mod tests {
    use super::client_identity;

    #[test]
    fn identity_is_taken_from_the_last_xfcc_element() {
        let check = |header: &str, expected: &str| {
            assert_eq!(client_identity(header), expected, "{header}")
        };
        check("", "-");
        check(
            "By=spiffe://d/ns/demo/sa/api;Hash=ab;URI=spiffe://d/ns/demo/sa/web",
            "spiffe://d/ns/demo/sa/web",
        );
        check(
            "URI=spiffe://d/far,Hash=1;URI=spiffe://d/near",
            "spiffe://d/near",
        );
        check("Hash=ab", "-");
    }
}
