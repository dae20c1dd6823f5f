//! Reads a gRPC stream that may take any time, as long as it does not stall.

use std::time::Duration;

use tonic::{Status, Streaming};

/// Returns the next message, or `None` at the end of a complete stream.
///
/// # Errors
/// The stream has failed, was reset, or has paused for longer than `timeout`.
pub async fn next_message<T>(
    stream: &mut Streaming<T>,
    timeout: Duration,
) -> Result<Option<T>, Status> {
    let Ok(message) = tokio::time::timeout(timeout, stream.message()).await else {
        return Err(Status::unavailable(
            "the controller has sent nothing within --timeout",
        ));
    };
    let message = message?;
    // A stream that is reset between two messages can end without an error.
    if message.is_none() && !matches!(stream.trailers().await, Ok(Some(_))) {
        return Err(Status::unavailable("the transfer was interrupted"));
    }
    Ok(message)
}
