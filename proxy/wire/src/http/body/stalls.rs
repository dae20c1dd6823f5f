//! Charges the stalls of a message to its destination, on both of the proxy's connections.

use super::{Body, Source};
use crate::transport::InboxRef;
use http::Extensions;
use http_body::Body as _;
use proxy_core::util::memory::{self, StallAccount};

impl Body {
    /// Charges the stream from which the body arrives to `account`. The stream that sends it on
    /// finds the account in `extensions`, which must be those of the body's message.
    pub fn charge_stalls(&self, extensions: &mut Extensions, account: &StallAccount) {
        if !memory::is_limited() || self.is_end_stream() {
            return;
        }
        if let Some(inbox) = self.inbox() {
            inbox.charge_stalls(account);
        }
        extensions.insert(account.clone());
    }

    /// Returns the unread data of the HTTP/2 stream from which the body arrives.
    pub(super) fn inbox(&self) -> Option<InboxRef> {
        match &self.source {
            Source::Http2 { receive, .. } => receive.inbox(),
            Source::Peeked(peeked) => peeked.rest.inbox(),
            Source::Adapted(_, inbox) => inbox.clone(),
            _ => None,
        }
    }
}
