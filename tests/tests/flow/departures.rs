//! A proxy releases the stalled upload of a client that has left, and keeps that of a live one.

use maille_tests::wait;

use crate::TIMEOUT;
use crate::application::Direction::Upload;
use crate::application::{Protocol, Stream};
use crate::stalls::LARGE;
use crate::testbed::{Entry, Setup, test_entries};

/// Far more than the other descriptors that a proxy may close meanwhile.
const UPLOADS: usize = 20;

test_entries!(a_reset_ends_a_stalled_request, check(Protocol::Http1));

/// A proxy tries for 30 s to deliver the bytes before the reset of an opaque connection.
mod full_tier {
    use super::*;

    test_entries!(a_reset_ends_a_stalled_connection, check(Protocol::Tcp));
}

async fn check(entry: Entry, protocol: Protocol) -> anyhow::Result<()> {
    let testbed = Setup::new(entry).start().await?;
    let client = &testbed.client;
    let mut live = client.open(protocol, [LARGE, 0]).await?;
    let mut leaving = Vec::new();
    for _ in 0..UPLOADS {
        leaving.push(client.open_endless(protocol, Upload).await?);
    }

    let depart = async {
        let uploads = leaving
            .iter_mut()
            .map(|stream| stream.upload.sender.finish());
        tokio::select! {
            result = futures_util::future::try_join_all(uploads) => drop(result?),
            result = client.progress.await_backpressure() => result?,
        }
        let before = testbed.entry_descriptors()?;
        // The server's ends stay open, and do not read.
        let mut server_ends = Vec::new();
        for Stream { upload, download } in leaving {
            let socket = upload.sender.into_socket().await?;
            socket.as_ref().set_zero_linger()?;
            // Dropping it would send a FIN first.
            socket.forget();
            drop(download.receiver);
            server_ends.push((upload.receiver, download.sender));
        }
        wait::until("the proxy has closed the sockets", TIMEOUT, async || {
            let closed = before.saturating_sub(testbed.entry_descriptors()?);
            anyhow::ensure!(closed >= UPLOADS, "{closed} are closed");
            Ok(())
        })
        .await?;
        let resumed = live.upload.receiver.finish();
        client.progress.unless_blocked_after(TIMEOUT, resumed).await
    };
    tokio::try_join!(live.upload.sender.finish(), depart).map(drop)
}
