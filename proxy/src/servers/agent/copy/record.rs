//! Feeds the copy with the messages of one relayed ADS stream.

use bytes::{Bytes, BytesMut};
use futures_util::TryStreamExt;
use http_body_util::BodyExt;
use tokio_util::codec::Decoder;
use tonic::body::Body;
use xds_api::server::XdsVariant;

use super::messages::{self, ClientRequest, RequestBody, Update};
use super::shared::SharedCopy;
use super::store::StreamId;

/// A relayed stream that the copy follows until this is dropped.
#[derive(Debug)]
pub(in crate::servers::agent) struct Recording {
    copy: SharedCopy,
    id: StreamId,
    variant: XdsVariant,
}

impl Recording {
    pub(in crate::servers::agent) fn start(copy: &SharedCopy, variant: XdsVariant) -> Self {
        Self {
            copy: copy.clone(),
            id: copy.update(|copy| copy.open_stream()),
            variant,
        }
    }

    /// Returns the requests to forward.
    pub(in crate::servers::agent) fn requests(&self, body: RequestBody) -> RequestBody {
        let (copy, id, variant) = (self.copy.clone(), self.id, self.variant);
        messages::join(messages::split(body).and_then(move |message| {
            let copy = copy.clone();
            async move { Ok(record_request(&copy, id, variant, message).await) }
        }))
    }

    /// Returns the same responses. The recording ends with them.
    pub(in crate::servers::agent) fn responses(self, body: Body) -> Body {
        let mut framing = messages::framing();
        let mut buffer = BytesMut::new();
        Body::new(body.map_frame(move |frame| {
            buffer.extend_from_slice(frame.data_ref().map_or(&[], |data| data));
            while let Ok(Some(message)) = framing.decode(&mut buffer) {
                self.record_response(&message);
            }
            if buffer.is_empty() {
                // The first responses are by far the largest.
                buffer = BytesMut::new();
            }
            frame
        }))
    }

    fn record_response(&self, message: &[u8]) {
        if let Some(update) = Update::decode(self.variant, message) {
            self.copy.update(|copy| copy.on_response(self.id, update));
        }
    }
}

impl Drop for Recording {
    fn drop(&mut self) {
        self.copy.update(|copy| copy.close_stream(self.id));
    }
}

async fn record_request(
    copy: &SharedCopy,
    id: StreamId,
    variant: XdsVariant,
    message: Bytes,
) -> Bytes {
    let Some(request) = ClientRequest::decode(variant, &message) else {
        return message;
    };
    let effect = copy.update(|copy| copy.on_request(id, request));
    if effect.needs_save {
        copy.flush().await;
    }
    if effect.lacking.is_empty() {
        return message;
    }
    messages::with_unknown_versions(&message, effect.lacking)
}
