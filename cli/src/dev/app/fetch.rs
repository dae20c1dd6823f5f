//! Fetches one page from inside a network namespace, retrying until it is available.

use std::time::Duration;

use http::{Method, StatusCode};
use tokio::time::Instant;

use crate::args::dev::Fetch;
use crate::failure::{Failure, Outcome};
use crate::http_client::exchange;
use crate::printer::print_data;

const RETRY_INTERVAL: Duration = Duration::from_millis(50);

pub(super) async fn run(args: &Fetch) -> Outcome {
    let deadline = Instant::now() + args.limit;
    loop {
        let failure = match exchange(&args.address, Method::GET, &args.path, String::new()).await {
            Ok((StatusCode::OK, body)) => return print_data(&body),
            Ok((status, body)) => Failure::failed(format!(
                "{}{}: {status}: {}",
                args.address,
                args.path,
                body.trim()
            )),
            Err(error) => {
                Failure::failed(format!("{}{}", args.address, args.path)).caused_by(error)
            }
        };
        if Instant::now() >= deadline {
            return Err(failure);
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}
