//! The demo applications. They are unaware of the mesh: they listen, resolve names through the
//! system resolver, connect, and count results.

mod banner;
pub mod capture;
mod client;
mod connection;
mod fetch;
mod greeter;
mod reply;
pub mod app_tls;
mod server;
pub mod tally;
mod web;
mod websocket;

pub use banner::CLOSED_AFTER_GREETING;

use std::os::unix::process::CommandExt;

use tokio::signal::unix::{SignalKind, signal};

use crate::args::dev::{App, RunAs};
use crate::failure::{Failure, Outcome};

/// Runs one application until it finishes or its stdin closes. The parent holds the other end of
/// the pipe, so that no application outlives the demo.
///
/// # Errors
/// Fails if the application cannot listen, or the runtime fails.
pub async fn run(app: &App) -> Outcome {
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
async fn serve(
    args: &crate::args::dev::Server,
    handler: impl AsyncFn(tokio::net::TcpStream),
) -> Outcome {
    let mut acceptors = Vec::new();
    for address in &args.listen {
        let listener = tokio::net::TcpListener::bind(address).await;
        let listener = listener.map_err(|error| {
            Failure::failed(format!("cannot listen on {address}")).caused_by(error)
        })?;
        acceptors.push(Box::pin(accept(listener, &handler)));
    }
    crate::printer::print_data("ready\n")?;
    tokio::select! {
        () = shutdown_requested() => Ok(()),
        _ = futures_util::future::join_all(acceptors) => Ok(()),
    }
}

/// Accepts forever. Connections are futures of this task, so they all close with it.
async fn accept(listener: tokio::net::TcpListener, handler: &impl AsyncFn(tokio::net::TcpStream)) {
    use futures_util::StreamExt;
    use futures_util::stream::FuturesUnordered;

    let mut connections = FuturesUnordered::new();
    loop {
        tokio::select! {
            accepted = listener.accept(), if connections.len() < CONNECTION_LIMIT => {
                // Out of descriptors: the connection stays in the backlog until another one closes.
                if let Ok((stream, _)) = accepted {
                    connections.push(handler(stream));
                }
            }
            Some(()) = connections.next() => {}
        }
    }
}

/// More than any check opens. It bounds the resources that a bug can consume.
const CONNECTION_LIMIT: usize = 16_384;
