//! Fetches one page from inside a network namespace, retrying until it is available.

use std::time::Duration;

use cli_core::failure::{Failure, FailureContext, Outcome};
use cli_core::printer::print_data;
use cli_core::util::http_client::exchange;
use cli_core::util::retry::poll_until;
use http::{Method, StatusCode};

use crate::args::Fetch;

const RETRY_INTERVAL: Duration = Duration::from_millis(50);

pub(super) async fn run(args: &Fetch) -> Outcome {
    let url = format!("{}{}", args.address, args.path);
    let fetch = async || {
        let response = exchange(&args.address, Method::GET, &args.path, String::new()).await;
        match response.context(&url)? {
            (StatusCode::OK, body) => Ok(body),
            (status, body) => Err(Failure::failed(format!("{url}: {status}: {}", body.trim()))),
        }
    };
    print_data(&poll_until(args.limit, RETRY_INTERVAL, fetch, Result::is_ok).await?)
}
