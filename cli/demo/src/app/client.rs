//! Load generator: connections that send requests at a shared rate and count the results.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use cli_core::failure::{Exit, Failure, Outcome};
use http::{HeaderName, HeaderValue};
use tokio::time::Instant;

use crate::args::{Client, Protocol};

use super::connection::{CallError, CallSpec, DemoConnection};
use super::tally::{CallCounter, CallResult};
use super::{app_tls, shutdown_requested};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay after a failed connection. Without it, a dead service would get 100,000 attempts a second.
const RECONNECT_BACKOFF: Duration = Duration::from_millis(20);
/// How often the counts are printed.
const REPORT_INTERVAL: Duration = Duration::from_secs(1);

pub(super) async fn run(args: &Client) -> Outcome {
    let load = LoadGenerator {
        call: call_spec(args)?,
        count: args.count.unwrap_or(u64::MAX),
        rate: args.rate,
        reconnect: args.reconnect || args.protocol == Protocol::Banner,
        start: Instant::now(),
        issued: Cell::new(0),
        stopping: Cell::new(false),
        counter: RefCell::new(CallCounter::default()),
    };
    let workers = (0..args.connections.max(1)).map(|_| load.work());
    let mut working = std::pin::pin!(futures_util::future::join_all(workers));
    let mut stop = std::pin::pin!(shutdown_requested());
    let mut ticker = tokio::time::interval(REPORT_INTERVAL);
    loop {
        tokio::select! {
            _ = &mut working => break,
            () = &mut stop, if !load.stopping.get() => load.stopping.set(true),
            _ = ticker.tick(), if args.progress => load.print()?,
        }
    }
    load.print()
}

fn call_spec(args: &Client) -> Outcome<CallSpec> {
    let headers = args
        .header
        .iter()
        .map(|line| parse_header(line))
        .collect::<Outcome<Vec<_>>>()?;
    Ok(CallSpec {
        protocol: args.protocol,
        target: args.target.clone(),
        family: args.family,
        trust: args
            .trust
            .as_deref()
            .map(app_tls::client_config)
            .transpose()?,
        path: args.path.clone(),
        headers,
        body: args.body.clone(),
    })
}

fn parse_header(line: &str) -> Outcome<(HeaderName, HeaderValue)> {
    let invalid = || {
        Failure::new(Exit::Usage, format!("{line:?} is not a valid header"))
            .hint("write it as `name: value`")
    };
    let (name, value) = line.split_once(':').ok_or_else(invalid)?;
    let name = HeaderName::try_from(name.trim()).map_err(|error| invalid().caused_by(error))?;
    let value = HeaderValue::from_bytes(value.trim().as_bytes())
        .map_err(|error| invalid().caused_by(error))?;
    Ok((name, value))
}

struct LoadGenerator {
    call: CallSpec,
    count: u64,
    rate: f64,
    reconnect: bool,
    start: Instant,
    issued: Cell<u64>,
    stopping: Cell<bool>,
    counter: RefCell<CallCounter>,
}

impl LoadGenerator {
    async fn work(&self) {
        let mut connection = None;
        while let Some((number, due)) = self.next_call() {
            tokio::time::sleep_until(due).await;
            if self.stopping.get() {
                return;
            }
            let (started, call) = (Instant::now(), self.call.numbered(number));
            let pending = self.send(&call, &mut connection);
            let result = match tokio::time::timeout(REQUEST_TIMEOUT, pending).await {
                Ok(result) => result,
                Err(_) => {
                    connection = None;
                    CallResult::Failed(format!(
                        "no response within {} s",
                        REQUEST_TIMEOUT.as_secs()
                    ))
                }
            };
            let lost = connection.is_none();
            self.counter
                .borrow_mut()
                .count(result, self.start.elapsed(), started.elapsed());
            if lost && !self.reconnect {
                tokio::time::sleep(RECONNECT_BACKOFF).await;
            }
        }
    }

    /// Returns the next call's number and due time, or `None` if there are no more.
    fn next_call(&self) -> Option<(u64, Instant)> {
        let number = self.issued.get();
        if number >= self.count || self.stopping.get() {
            return None;
        }
        self.issued.set(number + 1);
        let due = if self.rate > 0.0 {
            Duration::from_secs_f64(number as f64 / self.rate)
        } else {
            Duration::ZERO
        };
        Some((number, self.start + due))
    }

    /// Makes one call. Like any client, it reconnects once if the server has closed a reused
    /// connection. A request that was sent is never retried.
    async fn send(&self, call: &CallSpec, slot: &mut Option<DemoConnection>) -> CallResult {
        let reused = slot.is_some();
        match self.attempt(call, slot).await {
            Err(CallError::Unsent) if reused => self
                .attempt(call, slot)
                .await
                .unwrap_or_else(|error| CallResult::Failed(error.to_string())),
            Err(error) => CallResult::Failed(error.to_string()),
            Ok(result) => result,
        }
    }

    async fn attempt(
        &self,
        call: &CallSpec,
        slot: &mut Option<DemoConnection>,
    ) -> Result<CallResult, CallError> {
        let mut connection = match slot.take() {
            Some(connection) => connection,
            None => {
                self.counter.borrow_mut().connected();
                call.connect().await?
            }
        };
        let result = call.call(&mut connection).await?;
        if !self.reconnect {
            *slot = Some(connection);
        }
        Ok(result)
    }

    fn print(&self) -> Outcome {
        self.counter.borrow_mut().print(&self.call.target)
    }
}
