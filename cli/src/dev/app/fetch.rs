//! Fetches one page from inside a network namespace, retrying until it is available.

use std::time::Duration;

use http::{Method, StatusCode};

use crate::args::dev::Fetch;
use crate::failure::{Failure, FailureContext, Outcome};
use crate::printer::print_data;
use crate::util::http_client::exchange;
use crate::util::retry::poll_until;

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
