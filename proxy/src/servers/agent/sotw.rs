//! The state-of-the-world SDS protocol for one stream, as a pure state machine.

use super::certificate::SECRET_NAME;
use std::sync::Arc;
use xds_api::envoy::service::discovery::v3::{DiscoveryRequest, DiscoveryResponse};
use xds_api::google::protobuf::Any;
use xds_api::resource::{Resource, Version};
use xds_api::type_url::TypeUrl;

/// The state of one stream. This protocol has no response for an unknown name, so the client waits.
#[derive(Debug, Default)]
pub(super) struct SotwStream {
    subscribed: bool,
    sent: Option<Version>,
    last_nonce: u64,
}

impl SotwStream {
    /// Handles a subscription, ACK or NACK. A rejected secret is not resent until it changes.
    pub(super) fn request(&mut self, request: &DiscoveryRequest) {
        let current = request.response_nonce.is_empty()
            || request.response_nonce == self.last_nonce.to_string();
        if !current {
            return;
        }
        let subscribed = request.resource_names.iter().any(|it| it == SECRET_NAME);
        if !subscribed {
            // Resend the secret if the client subscribes again.
            self.sent = None;
        }
        self.subscribed = subscribed;
    }

    /// Returns the next response, if one is due.
    pub(super) fn next(&mut self, secret: Option<&Arc<Resource>>) -> Option<DiscoveryResponse> {
        let secret =
            secret.filter(|secret| self.subscribed && self.sent != Some(secret.version()))?;
        self.sent = Some(secret.version());
        self.last_nonce += 1;
        let type_url = TypeUrl::Secret.to_string();
        Some(DiscoveryResponse {
            version_info: secret.version().to_string(),
            resources: vec![Any {
                type_url: type_url.clone(),
                value: secret.body().clone(),
            }],
            type_url,
            nonce: self.last_nonce.to_string(),
            ..DiscoveryResponse::default()
        })
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn secret(body: &[u8]) -> Arc<Resource> {
        Resource::from_bytes(TypeUrl::Secret, SECRET_NAME.into(), body).into()
    }

    fn request(names: &[&str], nonce: &str) -> DiscoveryRequest {
        DiscoveryRequest {
            resource_names: names.iter().map(ToString::to_string).collect(),
            response_nonce: nonce.into(),
            ..DiscoveryRequest::default()
        }
    }

    #[test]
    fn secret_is_sent_once_and_again_when_it_changes() {
        let (first, second) = (secret(b"1"), secret(b"2"));
        let mut stream = SotwStream::default();
        assert!(stream.next(Some(&first)).is_none(), "not subscribed yet");
        stream.request(&request(&[SECRET_NAME], ""));
        assert!(stream.next(None).is_none(), "no certificate yet");
        let sent = stream.next(Some(&first)).unwrap();
        assert_eq!(sent.resources[0].value, *first.body());
        assert_eq!(sent.version_info, first.version().to_string());
        stream.request(&request(&[SECRET_NAME], &sent.nonce));
        assert!(stream.next(Some(&first)).is_none(), "acknowledged");
        let sent = stream.next(Some(&second)).unwrap();
        assert_eq!(sent.version_info, second.version().to_string());
        stream.request(&request(&[], "1"));
        assert!(stream.subscribed, "a stale nonce must be ignored");
        stream.request(&request(&[], &sent.nonce));
        assert!(stream.next(Some(&first)).is_none(), "unsubscribed");
        stream.request(&request(&[SECRET_NAME], &sent.nonce));
        assert!(stream.next(Some(&second)).is_some(), "subscribed again");
    }

    #[test]
    fn unknown_name_gets_no_response() {
        let mut stream = SotwStream::default();
        stream.request(&request(&["other"], ""));
        assert!(stream.next(Some(&secret(b"1"))).is_none());
    }
}
