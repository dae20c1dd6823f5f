//! The pieces that pages are built from. No state is shown by colour alone.

use cli_core::printer::one_line;
use cli_core::traffic::{Figures, PartyView, Security};
use maud::{Html, html};

use super::health::Health;
use super::location::Location;

/// The rows of a table, beyond which the rest is only counted.
pub(super) const MAX_ROWS: usize = 200;

/// Whether everything runs that should.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Availability {
    Up,
    Down,
    Unknown,
}

/// Renders text from a request, in which control characters become visible.
pub(super) fn untrusted(text: &str) -> Html {
    html! { code { (one_line(text)) } }
}

/// Renders a party's name, linked to its page. The namespace is omitted if it is the page's.
pub(super) fn party(location: &Location, party: &PartyView) -> Html {
    let has_namespace =
        !party.name.is_empty() && !["", location.namespace()].contains(&&*party.namespace);
    let name = html! {
        @if has_namespace { span .muted { (party.namespace) "/" } }
        (one_line(party.label()))
    };
    html! {
        @if let Some(page) = location.page_of(party) {
            a href=(page.href()) title=(party.kind) { (name) }
        } @else {
            span title=(party.kind) { (name) }
        }
    }
}

/// Returns whether a lowercase word is part of a party's name, as any page or command prints it.
pub(super) fn has_word(party: &PartyView, word: &str) -> bool {
    let plain = format!("{}/{}", party.namespace, party.label());
    plain.contains(word) || party.to_string().contains(word)
}

pub(super) fn security(security: Security) -> Html {
    match security {
        Security::Mtls => Health::Healthy.badge("mTLS"),
        Security::Plaintext => Health::Degraded.badge("plaintext"),
        Security::UnmeshedServer => Health::Idle.badge("no sidecar"),
        Security::None => html! {},
    }
}

/// The headings of [`figure_cells`].
pub(super) const FIGURES: [&str; 9] = [
    "Errors",
    "#Success",
    "#Req/s",
    "#p50",
    "#p99",
    "#In flight",
    "#Streams",
    "#Denied",
    "#TCP",
];
/// The errors that a cell lists.
const MAX_ERRORS: usize = 3;

/// Renders the most frequent errors. Each links to a tap on `page`, of one operation if it is
/// named.
pub(super) fn errors(it: &Figures, page: Option<&Location>, operation: &str) -> Html {
    let errors = it.ranked_errors();
    html! {
        @for &(error, count) in errors.iter().take(MAX_ERRORS) {
            @let health = if it.errors.contains_key(error) { Health::of_error(error) } else { Health::Degraded };
            @let text = format!("{} × {count}", one_line(error));
            @if let Some(page) = page {
                a .badge.error.(health.name()) href=(page.tap_link(operation, error)) title="Watch these requests" { (text) }
            } @else {
                span .badge.error.(health.name()) { (text) }
            }
            " "
        }
        @if errors.len() > MAX_ERRORS { span .muted { (errors.len() - MAX_ERRORS) " more" } }
    }
}

/// Renders the cells of some traffic, whose errors link to a tap on `page`.
pub(super) fn figure_cells(it: &Figures, page: Option<&Location>) -> Html {
    let open = it.connections(it.stats.connections_open);
    html! {
        td .errors { (errors(it, page, "")) }
        @for cell in [it.success(), it.rate(), it.latency(0.5), it.latency(0.99), it.in_flight(), it.streams(), it.denied(), open] {
            td .number { (cell) }
        }
    }
}

/// Renders a card with a table, or with the text `empty`. A heading that starts with `#` is that of
/// a column of numbers.
pub(super) fn table<'a>(
    title: &str,
    headings: impl IntoIterator<Item = &'a str>,
    rows: impl ExactSizeIterator<Item = Html>,
    empty: &str,
) -> Html {
    let count = rows.len();
    html! {
        section .card aria-label=(title) {
            h2 { (title) @if count > 0 { span .count { (count) } } }
            @if count == 0 {
                p .muted { (empty) }
            } @else {
                div .scroll tabindex="0" data-key=(title) {
                    table {
                        thead { tr {
                            @for heading in headings {
                                th .number[heading.starts_with('#')] scope="col" { (heading.trim_start_matches('#')) }
                            }
                        } }
                        tbody { @for row in rows.take(MAX_ROWS) { tr { (row) } } }
                    }
                }
                @if count > MAX_ROWS { p .muted { (count - MAX_ROWS) " more are not shown." } }
            }
        }
    }
}

/// Formats a number of seconds in the largest unit that it has at least twice.
pub(super) fn duration(seconds: i64) -> String {
    match seconds {
        ..120 => format!("{} seconds", seconds.max(0)),
        120..7_200 => format!("{} minutes", seconds / 60),
        7_200..172_800 => format!("{} hours", seconds / 3_600),
        _ => format!("{} days", seconds / 86_400),
    }
}

/// Renders one headline figure.
pub(super) fn tile(label: &str, value: &str, health: Health) -> Html {
    html! { div .tile.(health.name()) { span .label { (label) } span .value { (value) } } }
}

/// Renders the headline figures of some traffic.
pub(super) fn tiles(it: &Figures, availability: Availability) -> Html {
    let has_only_successes = it.stats.succeeded() == it.stats.requests;
    let (success, health) = match (availability, Health::of_failures(it)) {
        // No proxy counts the requests that fail because nothing runs.
        (Availability::Down, _) if has_only_successes => ("outage".to_owned(), Health::Failing),
        (Availability::Down, _) => (it.success(), Health::Failing),
        (Availability::Unknown, Health::Healthy) => (it.success(), Health::Idle),
        (_, health) => (it.success(), health),
    };
    let denied = if it.stats.total_denied() > 0 {
        Health::Denied
    } else {
        Health::Idle
    };
    html! {
        (tile("Success", &success, health))
        (tile("Requests/s", &it.rate(), Health::Idle))
        (tile("p50", &it.latency(0.5), Health::Idle))
        (tile("p99", &it.latency(0.99), Health::Idle))
        (tile("In flight", &it.in_flight(), Health::of_waiting(it)))
        (tile("Streams", &it.streams(), Health::Idle))
        (tile("Denied", &it.denied(), denied))
        (tile("TCP open", &it.connections(it.stats.connections_open), Health::Idle))
    }
}

/// Renders the message of a page that has nothing to show.
pub(super) fn empty_state(title: &str, explanation: &Html) -> Html {
    html! { section .card.empty { h2 { (title) } p { (explanation) } } }
}

/// Sums the figures of several rows.
pub(super) fn total<'a>(all: impl IntoIterator<Item = &'a Figures>) -> Figures {
    let mut total = Figures::default();
    all.into_iter().for_each(|figures| total.add(figures));
    total
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_outage_never_shows_as_complete_success() {
        let mut figures = Figures::default();
        figures.stats.requests = 10;
        let html = |availability| tiles(&figures, availability).into_string();
        assert!(html(Availability::Up).contains("100.00%"));
        assert!(!html(Availability::Down).contains("100.00%"));
        assert!(!html(Availability::Unknown).contains("healthy"));
    }
}
