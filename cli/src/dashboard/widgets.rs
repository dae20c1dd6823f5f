//! The pieces that pages are built from. No state is shown by colour alone.

use maud::{Markup, html};

use super::location::Location;
use crate::printer::one_line;
use crate::traffic::{Figures, PartyView, Security};

/// The share of failures from which traffic is degraded, and from which it is failing.
const DEGRADED_FROM: f64 = 0.005;
const FAILING_FROM: f64 = 0.05;
/// The rows of a table, beyond which the rest is only counted.
pub(super) const MAX_ROWS: usize = 200;

/// The health of some traffic, from the best to the worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Health {
    Idle,
    Healthy,
    /// Nothing fails, but a policy denies some traffic.
    Denied,
    Degraded,
    Failing,
}

impl Health {
    pub(super) fn of(figures: &Figures) -> Self {
        let stats = &figures.stats;
        let admitted = stats.total().saturating_sub(stats.total_denied());
        match stats.total_failed() as f64 / admitted.max(1) as f64 {
            FAILING_FROM.. => Self::Failing,
            DEGRADED_FROM.. => Self::Degraded,
            _ if stats.total_denied() > 0 => Self::Denied,
            _ if figures.has_requests() || figures.has_connections() => Self::Healthy,
            _ => Self::Idle,
        }
    }

    /// Returns the name, which is also the CSS class.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Idle => "idle",
            Self::Healthy => "healthy",
            Self::Denied => "denied",
            Self::Degraded => "degraded",
            Self::Failing => "failing",
        }
    }

    pub(super) fn mark(self) -> &'static str {
        match self {
            Self::Idle => "–",
            Self::Healthy => "✓",
            Self::Denied => "⊘",
            Self::Degraded => "!",
            Self::Failing => "✕",
        }
    }

    /// Renders the mark in a circle.
    pub(super) fn dot(self) -> Markup {
        html! { span .dot.(self.name()) role="img" aria-label=(self.name()) title=(self.name()) { (self.mark()) } }
    }

    pub(super) fn badge(self, text: &str) -> Markup {
        html! { span .badge.(self.name()) { (text) } }
    }
}

/// Renders text from a request, in which control characters become visible.
pub(super) fn untrusted(text: &str) -> Markup {
    html! { code { (one_line(text)) } }
}

/// Renders a party's name, linked to its page. The namespace is omitted if it is the page's.
pub(super) fn party(location: &Location, party: &PartyView) -> Markup {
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

pub(super) fn security(security: Security) -> Markup {
    match security {
        Security::Mtls => Health::Healthy.badge("mTLS"),
        Security::Plaintext => Health::Degraded.badge("plaintext"),
        Security::UnmeshedServer => Health::Idle.badge("no sidecar"),
        Security::None => Health::Idle.badge("no endpoint"),
    }
}

/// The headings of [`figure_cells`].
pub(super) const FIGURES: [&str; 6] = ["#Success", "#Req/s", "#p50", "#p99", "#Denied", "#TCP"];

pub(super) fn figure_cells(it: &Figures) -> Markup {
    let open = it.connections(it.stats.connections_open);
    html! {
        @for cell in [it.success(), it.rate(), it.latency(0.5), it.latency(0.99), it.denied(), open] {
            td .number { (cell) }
        }
    }
}

/// Renders a card with a table, or with the text `empty`. A heading that starts with `#` is that of
/// a column of numbers.
pub(super) fn table<'a>(
    title: &str,
    headings: impl IntoIterator<Item = &'a str>,
    rows: impl ExactSizeIterator<Item = Markup>,
    empty: &str,
) -> Markup {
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

/// Renders one headline figure.
pub(super) fn tile(label: &str, value: &str, health: Health) -> Markup {
    html! { div .tile.(health.name()) { span .label { (label) } span .value { (value) } } }
}

/// Renders the headline figures of some traffic.
pub(super) fn tiles(it: &Figures) -> Markup {
    let denied = if it.stats.total_denied() > 0 {
        Health::Denied
    } else {
        Health::Idle
    };
    html! {
        (tile("Success", &it.success(), Health::of(it)))
        (tile("Requests/s", &it.rate(), Health::Idle))
        (tile("p50", &it.latency(0.5), Health::Idle))
        (tile("p95", &it.latency(0.95), Health::Idle))
        (tile("p99", &it.latency(0.99), Health::Idle))
        (tile("Denied", &it.denied(), denied))
        (tile("TCP open", &it.connections(it.stats.connections_open), Health::Idle))
    }
}

/// Renders the message of a page that has nothing to show.
pub(super) fn empty_state(title: &str, explanation: &Markup) -> Markup {
    html! { section .card.empty { h2 { (title) } p { (explanation) } } }
}

/// Sums the figures of several rows.
pub(super) fn total<'a>(all: impl IntoIterator<Item = &'a Figures>) -> Figures {
    let mut total = Figures::default();
    all.into_iter().for_each(|figures| total.add(figures));
    total
}
