//! The view of a page, all of which is in its URL, and links to other views.

use std::collections::BTreeMap;

use cli_core::traffic::PartyView;
use xds_api::traffic::HISTORY_SECONDS;

/// The time windows on offer, in seconds and as labels. The first is the default.
pub(super) const WINDOWS: [(u32, &str); 6] = [
    (60, "1m"),
    (300, "5m"),
    (900, "15m"),
    (3_600, "1h"),
    (21_600, "6h"),
    (86_400, "24h"),
];

/// The kind of a Gateway. It has no page, because its traffic is that of its proxies.
pub(super) const GATEWAY: &str = "Gateway";

/// A page, by its path after the token.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Page {
    Graph,
    List,
    Resource,
    ControlPlane,
    Why,
}

impl Page {
    pub(super) fn parse(path: &str) -> Option<Self> {
        let pages = [
            Self::Graph,
            Self::List,
            Self::Resource,
            Self::ControlPlane,
            Self::Why,
        ];
        let path = if path.is_empty() { "graph" } else { path };
        pages.into_iter().find(|page| page.path() == path)
    }

    pub(super) fn path(self) -> &'static str {
        match self {
            Self::Graph => "graph",
            Self::List => "list",
            Self::Resource => "resource",
            Self::ControlPlane => "control-plane",
            Self::Why => "why",
        }
    }
}

/// A page with its query parameters.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Location {
    pub(super) page: Page,
    parameters: BTreeMap<String, String>,
}

impl Location {
    pub(super) fn new(page: Page, query: &str) -> Self {
        let parameters = form_urlencoded::parse(query.as_bytes())
            .into_owned()
            .collect();
        Self { page, parameters }
    }

    /// Returns a parameter, which is empty if it is absent.
    pub(super) fn get(&self, name: &str) -> &str {
        self.parameters.get(name).map_or("", |value| value.trim())
    }

    /// Returns the selected namespace, which is empty for all.
    pub(super) fn namespace(&self) -> &str {
        self.get("ns")
    }

    pub(super) fn window_seconds(&self) -> u32 {
        let seconds = self.get("window").parse().ok();
        seconds
            .filter(|it| HISTORY_SECONDS.contains(it))
            .unwrap_or(WINDOWS[0].0)
    }

    /// Returns the resource that the page is about.
    pub(super) fn resource(&self) -> PartyView {
        PartyView::new(self.get("kind"), self.namespace(), self.get("name"))
    }

    /// Returns the client to which the page is limited, if any.
    pub(super) fn caller(&self) -> Option<PartyView> {
        let (kind, rest) = self.get("from").split_once('/')?;
        let (namespace, name) = rest.split_once('/')?;
        Some(PartyView::new(kind, namespace, name))
    }

    /// Returns this view with one parameter changed. An empty value removes it.
    #[must_use]
    pub(super) fn with(mut self, name: &str, value: &str) -> Self {
        self.parameters.insert(name.to_owned(), value.to_owned());
        self
    }

    /// Returns another page, with the same window.
    pub(super) fn go_to(&self, page: Page) -> Self {
        Self::new(page, "").with("window", self.get("window"))
    }

    /// Returns the page of a party, if it has one. That of a namespace is its graph.
    pub(super) fn page_of(&self, party: &PartyView) -> Option<Self> {
        let selector = party.selector().filter(|it| it.kind != GATEWAY)?;
        let page = if selector.kind.is_empty() {
            Page::Graph
        } else {
            Page::Resource
        };
        let location = self.go_to(page).with("ns", &selector.namespace);
        Some(
            location
                .with("kind", &selector.kind)
                .with("name", &selector.name),
        )
    }

    /// Returns the server's page, limited to one client. If it has none, returns the client's.
    pub(super) fn page_between(&self, client: &PartyView, server: &PartyView) -> Option<Self> {
        let from = client.selector().map(|_| client.key()).unwrap_or_default();
        let pages = [
            self.page_of(server).map(|page| page.with("from", &from)),
            self.page_of(client),
        ];
        pages
            .into_iter()
            .flatten()
            .find(|it| it.page == Page::Resource)
    }

    /// Returns the URL of this page with a running tap on the requests that have an error, or a
    /// status such as `HTTP 200`. `operation` may be empty.
    pub(super) fn tap_link(&self, operation: &str, error: &str) -> String {
        let (method, template) = operation.split_once(' ').unwrap_or(("", operation));
        let path = template.split('{').next().filter(|it| it.starts_with('/'));
        let (status, reason) = match error.split_once(' ') {
            // An undefined code is counted as UNKNOWN, but has another number.
            Some((_, "UNKNOWN")) => ("error", ""),
            Some((_, status)) => (status, ""),
            None => ("", error),
        };
        let filters = [
            ("method", method),
            ("path", path.unwrap_or_default()),
            ("status", status),
            ("reason", reason),
            ("tap", "on"),
        ];
        let page = filters
            .into_iter()
            .fold(self.clone(), |page, (name, value)| page.with(name, value));
        format!("{}#tap", page.href())
    }

    /// Returns a relative URL, which keeps the token.
    pub(super) fn href(&self) -> String {
        let set = self
            .parameters
            .iter()
            .filter(|(_, value)| !value.is_empty());
        let query = form_urlencoded::Serializer::new(String::new())
            .extend_pairs(set)
            .finish();
        let separator = if query.is_empty() { "" } else { "?" };
        format!("{}{separator}{query}", self.page.path())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    #[test]
    fn a_link_keeps_the_window_and_encodes_names() {
        let graph = Location::new(Page::Graph, "window=300&q=api");
        let party = PartyView::new("Job", "shop", "a&b=\"<c>");
        let href = graph.page_of(&party).unwrap().href();
        assert_eq!(
            href,
            "resource?kind=Job&name=a%26b%3D%22%3Cc%3E&ns=shop&window=300"
        );
        let parsed = Location::new(Page::Resource, href.split_once('?').unwrap().1);
        assert_eq!((parsed.resource(), parsed.window_seconds()), (party, 300));
        assert_eq!(Location::new(Page::Graph, "window=-1").window_seconds(), 60);
    }
}
