//! What all pages have in common: the navigation, the search field and the choice of window.

use std::collections::BTreeSet;

use cli_core::failure::{Exit, Failure};
use maud::{DOCTYPE, Html, html};
use xds_api::maille::v1::WorkloadsResponse;

use super::location::{Location, Page, WINDOWS};
use super::widgets::empty_state;

/// The part of a page that differs.
pub(super) struct Content {
    pub(super) title: String,
    /// The heading and the controls, which stay as they are.
    pub(super) toolbar: Html,
    /// What the data lacks.
    pub(super) notes: Vec<String>,
    /// The data, which the script replaces at each refresh.
    pub(super) live: Html,
    /// What follows the data, and is not refreshed.
    pub(super) after: Html,
}

impl Content {
    pub(super) fn new(title: &str, toolbar: Html, live: Html) -> Self {
        Self {
            title: title.to_owned(),
            toolbar,
            notes: Vec::new(),
            live,
            after: html! {},
        }
    }
}

pub(super) fn page(location: &Location, content: Content) -> Html {
    let tabs = [
        (Page::Graph, "Graph"),
        (Page::List, "Services"),
        (Page::ControlPlane, "Control plane"),
    ];
    let tab = |page| location.go_to(page).with("ns", location.namespace());
    html! {
        (DOCTYPE)
        html lang="en" {
            head {
                meta charset="utf-8";
                meta name="viewport" content="width=device-width, initial-scale=1";
                title { (content.title) " · Maille" }
                link rel="icon" href="icon.svg";
                link rel="stylesheet" href="style.css";
                script src="app.js" {}
            }
            body data-page=(location.page.path()) {
                header {
                    a .brand href=(location.go_to(Page::Graph).href()) { img src="icon.svg" alt=""; "Maille" }
                    nav aria-label="Pages" {
                        @for (page, label) in tabs {
                            a href=(tab(page).href()) aria-current=[(page == location.page).then_some("page")] { (label) }
                        }
                    }
                    form role="search" action=(Page::List.path()) {
                        input #search type="search" name="q" value=(location.get("q")) placeholder="Search  ( / )"
                            aria-label="Search services and workloads" autocomplete="off";
                        input type="hidden" name="window" value=(location.window_seconds());
                    }
                    button #theme type="button" title="Switch between the light and dark themes" aria-label="Switch theme" { "◐" }
                }
                main {
                    div .toolbar { (content.toolbar) }
                    p #stale .note.degraded role="status" hidden {}
                    div #live {
                        @for note in &content.notes { p .note { (note) } }
                        (content.live)
                    }
                    (content.after)
                }
            }
        }
    }
}

pub(super) fn error(location: &Location, failure: &Failure) -> Content {
    let title = match failure.exit() {
        Exit::NotFound => "Not found",
        Exit::Denied => "Permission denied",
        Exit::Unreachable => "The controllers are unreachable",
        _ => "This page cannot be shown",
    };
    let explanation = html! {
        span #failure { (failure) }
        br;
        "This page keeps trying. "
        a href=(location.go_to(Page::Graph).href()) { "Go to the graph" }
    };
    Content::new(
        title,
        html! { h1 { "Error" } },
        empty_state(title, &explanation),
    )
}

/// Renders the choice of the time window.
pub(super) fn windows(location: &Location) -> Html {
    html! {
        nav .segments.windows aria-label="Time window" {
            @for (seconds, label) in WINDOWS {
                a href=(location.clone().with("window", &seconds.to_string()).href())
                    aria-current=[(seconds == location.window_seconds()).then_some("true")] { (label) }
            }
        }
    }
}

/// Renders the choice among the values of a parameter, each with its label.
pub(super) fn choice(
    location: &Location,
    title: &str,
    name: &str,
    values: &[(&str, &str)],
) -> Html {
    html! {
        nav .segments aria-label=(title) {
            @for &(value, label) in values {
                a href=(location.clone().with(name, value).href())
                    aria-current=[(value == location.get(name)).then_some("true")] { (label) }
            }
        }
    }
}

/// Renders the choice among the namespaces that the user may view.
pub(super) fn namespaces(location: &Location, inventory: &WorkloadsResponse) -> Html {
    let parties = inventory
        .workloads
        .iter()
        .flat_map(|workload| &workload.party);
    let of_services = inventory
        .services
        .iter()
        .filter_map(|name| name.split('/').next());
    let names: BTreeSet<&str> = parties
        .map(|it| &*it.namespace)
        .chain(of_services)
        .collect();
    html! {
        details .menu {
            summary { @if location.namespace().is_empty() { "All namespaces" } @else { (location.namespace()) } }
            nav aria-label="Namespaces" {
                a href=(location.clone().with("ns", "").href()) { "All namespaces" }
                @for name in names { a href=(location.clone().with("ns", name).href()) { (name) } }
            }
        }
    }
}
