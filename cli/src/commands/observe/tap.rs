//! `maille tap`: prints requests and connections as they complete.

mod session;

pub(in crate::commands) use session::{TapSession, request};

use std::fmt::Write;

use cli_core::cluster::Cluster;
use cli_core::failure::{FailureContext, Outcome};
use cli_core::printer::{
    Format, Printer, eprint, escape_json, is_output_closed, one_line, pluralize, print_data,
};
use cli_core::traffic::EventView;

use crate::args::traffic::Tap;

pub(in crate::commands) async fn run(args: &Tap, cluster: &Cluster, printer: Printer) -> Outcome {
    let mut request = request(&args.selection);
    request.max_events_per_second = args.max_rps;
    let mut session = TapSession::start(cluster, request, args.selection.duration).await?;
    let mut remaining = args.limit.unwrap_or(u64::MAX);
    while let Some(response) = session.next().await? {
        response
            .warnings
            .iter()
            .for_each(|it| eprint(&format!("warning: {it}")));
        for event in response.events {
            print(&event.into(), printer)?;
            remaining -= 1;
            if remaining == 0 || is_output_closed() {
                return Ok(());
            }
        }
        if response.dropped > 0 {
            let events = pluralize(response.dropped, "event", "events");
            eprint(&format!(
                "{events} dropped; narrow the filters, or raise --max-rps"
            ));
        }
    }
    Ok(())
}

fn print(event: &EventView, printer: Printer) -> Outcome {
    match printer.format() {
        Format::Json => {
            let json = serde_json::to_string(event).context("cannot write the event as JSON")?;
            print_data(&(escape_json(&json) + "\n"))
        }
        Format::Yaml => print_data("---\n").and_then(|()| printer.text(event, String::new)),
        format => printer.text(event, || lines(event, format == Format::Wide)),
    }
}

/// Formats an event as one line, and with `has_headers` adds a line for each header.
fn lines(event: &EventView, has_headers: bool) -> String {
    let direction = if event.direction == "inbound" {
        "in "
    } else {
        "out"
    };
    let mut line = format!(
        "{} {direction} {} -> {}",
        event.clock_time(),
        event.client,
        event.server
    );
    if event.port != 0 {
        write!(line, ":{}", event.port).ok();
    }
    write!(line, "  {}", event.request()).ok();
    if event.event == "request" {
        write!(line, "  {}", event.result()).ok();
    }
    if event.event != "open" {
        write!(line, "  {}", event.duration()).ok();
    }
    for (name, value) in event.explanation() {
        write!(line, "  {name}={value}").ok();
    }
    let headers = event.headers.iter().filter(|_| has_headers);
    let headers = headers.map(|it| {
        format!(
            "    {}: {}",
            it.name,
            it.value.as_deref().unwrap_or("(hidden)")
        )
    });
    [line]
        .into_iter()
        .chain(headers)
        .map(|line| one_line(&line) + "\n")
        .collect()
}

#[cfg(test)]
mod tests {
    use xds_api::maille::v1::TapEvent;
    use xds_api::maille::v1::tap_event::Header;

    use super::*;

    #[test]
    fn a_request_cannot_write_to_the_terminal_or_forge_a_line() {
        let header = |name: &str, value: Option<&str>| Header {
            name: name.to_owned(),
            value: value.map(str::to_owned),
        };
        let event = TapEvent {
            method: "GET".to_owned(),
            path: "/\u{1b}[2J\u{9b}\u{202e}\nforged".to_owned(),
            status: 500,
            headers: vec![
                header("user-agent", Some("\u{1b}]0;x\u{7}")),
                header("cookie", None),
            ],
            ..TapEvent::default()
        };
        let text = lines(&event.into(), true);
        let expected = r"GET /\u{1b}[2J\u{9b}\u{202e} forged  500  0.00ms  tls=none
    user-agent: \u{1b}]0;x\u{7}
    cookie: (hidden)
";
        assert!(text.ends_with(expected), "{text}");
    }
}
