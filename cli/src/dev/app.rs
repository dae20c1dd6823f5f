//! The applications of the demo. They know nothing of the mesh: they listen, resolve names as the system says, connect, and count.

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

/// Runs one application until its work is done or its standard input ends: whoever started it holds the other end,
/// so that no application outlives the demo.
///
/// # Errors
/// It could not listen, or the runtime failed.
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

/// Replaces this process by another program under another user. Returns only if that failed.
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

/// Waits until whoever started this application is gone or has said that it is enough: by the end of standard input, or by SIGTERM, which as the first
/// process of a container it has to ask for.
async fn shutdown_requested() {
    let terminated = signal(SignalKind::terminate());
    let mut terminated = match terminated {
        Ok(terminated) => terminated,
        // The default stays: the process ends.
        Err(_) => return stdin_closed().await,
    };
    tokio::select! {
        _ = terminated.recv() => {}
        () = stdin_closed() => {}
    }
}

async fn stdin_closed() {
    let (closed_tx, closed_rx) = tokio::sync::oneshot::channel();
    // A thread, because a blocking read cannot be given up: it must not hold up the end of the runtime.
    let reader = std::thread::Builder::new()
        .name("stdin".into())
        .spawn(move || {
            // An error is an end too, and a receiver that is gone has ended before.
            let _ignored = std::io::copy(&mut std::io::stdin().lock(), &mut std::io::sink());
            let _ignored = closed_tx.send(());
        });
    // Without the thread nobody could stop this application: then it stops at once.
    if reader.is_ok() {
        let _ignored = closed_rx.await;
    }
}

/// Serves until released. Says `ready` on standard output once it listens, which is what the demo waits for.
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

/// Accepts for ever; every connection is a future of this task, so that all end with it.
async fn accept(listener: tokio::net::TcpListener, handler: &impl AsyncFn(tokio::net::TcpStream)) {
    use futures_util::StreamExt;
    use futures_util::stream::FuturesUnordered;

    let mut connections = FuturesUnordered::new();
    loop {
        tokio::select! {
            accepted = listener.accept(), if connections.len() < CONNECTION_LIMIT => {
                // Out of descriptors: the connection stays in the backlog and is tried again when one has ended.
                if let Ok((stream, _)) = accepted {
                    connections.push(handler(stream));
                }
            }
            Some(()) = connections.next() => {}
        }
    }
}

/// More than any check opens; bounds what a mistake can take of the machine.
const CONNECTION_LIMIT: usize = 16_384;
