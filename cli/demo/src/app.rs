//! The demo applications. They are unaware of the mesh: they listen, resolve names through the
//! system resolver, connect, and count results.

mod banner;
pub(crate) mod capture;
mod client;
mod connection;
mod fetch;
mod greeter;
mod reply;
pub(crate) mod app_tls;
mod server;
pub(crate) mod tally;
mod web;

pub(crate) use banner::CLOSED_AFTER_GREETING;
pub(crate) use server::FAILING_REPLICA_HEADER;

use std::os::unix::process::CommandExt;
use std::time::Duration;

use cli_core::failure::{Failure, FailureContext, Outcome};
use futures_util::future::LocalBoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{Stream, StreamExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::signal::unix::{SignalKind, signal};
use tokio_stream::wrappers::TcpListenerStream;

use crate::args::{App, RunAs, Server};

/// More than any check opens. It bounds the resources that a bug can consume.
const CONNECTION_LIMIT: usize = 16_384;
/// The delay after an accept error. Without free descriptors the connection stays in the backlog,
/// and an immediate retry would spin. A connection that closes ends the delay early.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);

/// Runs one application until it finishes or its stdin closes. The parent holds the other end of
/// the pipe, so that no application outlives the demo.
///
/// # Errors
/// Fails if the application cannot listen, or the runtime fails.
pub fn run(app: &App) -> LocalBoxFuture<'_, Outcome> {
    // Boxed, so that the future is compiled in this crate and not in each caller's.
    Box::pin(async move {
        match app {
            App::Web(args) => web::run(args).await,
            App::Api(args) => server::run(args).await,
            App::Greeter(args) => greeter::run(args).await,
            App::Banner(args) => banner::run(args).await,
            App::Client(args) => client::run(args).await,
            App::Capture(args) => capture::run(args).await,
            App::Fetch(args) => fetch::run(args).await,
            App::As(args) => Err(become_user(args)),
        }
    })
}

/// Executes another program as another user. Returns only on failure.
fn become_user(args: &RunAs) -> Failure {
    let mut command = std::process::Command::new(&args.command[0]);
    let error = command
        .args(&args.command[1..])
        .uid(args.uid)
        .gid(args.uid)
        .exec();
    Failure::failed(format!(
        "cannot switch to user {} and run {}",
        args.uid, args.command[0]
    ))
    .caused_by(error)
}

/// Waits for stdin to close or for SIGTERM, which PID 1 of a container must handle explicitly.
async fn shutdown_requested() {
    let terminated = signal(SignalKind::terminate());
    let mut terminated = match terminated {
        Ok(terminated) => terminated,
        // SIGTERM keeps its default action, which terminates the process.
        Err(_) => return stdin_closed().await,
    };
    tokio::select! {
        _ = terminated.recv() => {}
        () = stdin_closed() => {}
    }
}

async fn stdin_closed() {
    let (closed_tx, closed_rx) = tokio::sync::oneshot::channel();
    // Use a thread: a blocking read cannot be cancelled, and must not delay runtime shutdown.
    let reader = std::thread::Builder::new()
        .name("stdin".into())
        .spawn(move || {
            // A read error counts as EOF, and a dropped receiver is no longer waiting.
            let _ignored = std::io::copy(&mut std::io::stdin().lock(), &mut std::io::sink());
            let _ignored = closed_tx.send(());
        });
    // Without the thread nothing could stop this application, so it stops immediately.
    if reader.is_ok() {
        let _ignored = closed_rx.await;
    }
}

/// Serves until shutdown. Prints `ready`, which the demo waits for, once it is listening.
async fn serve(args: &Server, handler: impl AsyncFn(TcpStream)) -> Outcome {
    let handler = async |stream: TcpStream| {
        if stream.set_nodelay(true).is_ok() {
            handler(stream).await;
        }
    };
    let mut acceptors = Vec::new();
    for address in &args.listen {
        let listener = TcpListener::bind(address).await;
        let listener = listener.context(format!("cannot listen on {address}"))?;
        acceptors.push(accept(TcpListenerStream::new(listener), &handler));
    }
    cli_core::printer::print_data("ready\n")?;
    tokio::select! {
        () = shutdown_requested() => Ok(()),
        _ = futures_util::future::join_all(acceptors) => Ok(()),
    }
}

/// Accepts forever. Connections are futures of this task, so they all close with it.
async fn accept<T>(
    mut incoming: impl Stream<Item = std::io::Result<T>> + Unpin,
    handler: &impl AsyncFn(T),
) {
    let mut connections = FuturesUnordered::new();
    loop {
        let next_connection = async {
            loop {
                if let Some(Ok(stream)) = incoming.next().await {
                    return stream;
                }
                tokio::time::sleep(ACCEPT_BACKOFF).await;
            }
        };
        tokio::select! {
            stream = next_connection, if connections.len() < CONNECTION_LIMIT => {
                connections.push(handler(stream));
            }
            Some(()) = connections.next() => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use futures_util::stream;
    use rustix::io::Errno;

    use super::*;

    #[tokio::test]
    async fn accept_pauses_after_an_error() {
        let attempts = Cell::new(0);
        let errors = stream::repeat_with(|| {
            attempts.set(attempts.get() + 1);
            Err::<(), _>(Errno::MFILE.into())
        });
        let incoming = errors.take(1_000).chain(stream::pending());
        let accepting = accept(incoming, &async |()| {});
        let _elapsed = tokio::time::timeout(Duration::from_millis(10), accepting).await;
        assert!((1..10).contains(&attempts.get()), "{attempts:?}");
    }
}
