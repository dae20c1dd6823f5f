//! A model of ingress-nginx: the servers and locations that it generates, and nginx's choice among
//! them. It shares no code with the translation.

use std::cmp::Reverse;

use super::gateway::captures;

/// Expressions that only PCRE accepts, each with an equivalent for the `regex` crate.
pub(super) const LOOK_AHEADS: [(&str, &str); 2] =
    [("/a/(?!b)", "/a/(?:[^b]|$)"), ("/(?!a)[a-z]/b", "/[b-z]/b")];

#[derive(Clone, Debug)]
pub(super) struct Ingress {
    pub(super) host: &'static str,
    /// Each with its type.
    pub(super) paths: Vec<(&'static str, &'static str)>,
    pub(super) annotations: Vec<(&'static str, &'static str)>,
    pub(super) has_default_backend: bool,
}

impl Ingress {
    pub(super) fn annotation(&self, name: &str) -> Option<&'static str> {
        let found = self.annotations.iter().find(|(it, _)| *it == name);
        found.map(|(_, value)| *value)
    }

    fn has_regex(&self) -> bool {
        self.annotation("use-regex")
            .or(self.annotation("rewrite-target"))
            .is_some()
    }
}

#[derive(Clone, Debug)]
pub(super) struct Location {
    /// The index of its Ingress.
    pub(super) ingress: usize,
    pub(super) service: String,
    path: String,
    kind: &'static str,
}

impl Location {
    fn groups(&self, path: &str) -> Option<Vec<String>> {
        let equivalent = LOOK_AHEADS
            .iter()
            .fold(self.path.clone(), |text, (pcre, plain)| {
                text.replace(pcre, plain)
            });
        captures(&format!("(?i)^{equivalent}"), path)
    }

    /// Returns the path that the Service gets. The only supported group is `$1`.
    pub(super) fn upstream_path(&self, ingresses: &[Ingress], path: &str) -> String {
        match ingresses[self.ingress].annotation("rewrite-target") {
            Some(target) if !self.service.ends_with("default") => {
                let group = self.groups(path).and_then(|it| it.get(1).cloned());
                target.replace("$1", &group.unwrap_or_default())
            }
            _ => path.to_owned(),
        }
    }
}

/// Returns the name of the server for a host. Wildcards are expressions, so names precede them.
fn server<'a>(ingresses: &'a [Ingress], host: &str) -> &'a str {
    let wildcard = format!("*{}", &host[host.find('.').unwrap()..]);
    let find = |test: &dyn Fn(&Ingress) -> bool| ingresses.iter().find(|it| test(it));
    let found = find(&|it| it.host == host)
        .or_else(|| find(&|it| !it.host.is_empty() && it.annotation("server-alias") == Some(host)))
        .or_else(|| find(&|it| it.host == wildcard));
    found.map_or("", |it| it.host)
}

fn locations(ingresses: &[Ingress], server: &str) -> Vec<Location> {
    let members = || {
        ingresses
            .iter()
            .enumerate()
            .filter(|(_, it)| it.host == server)
    };
    let mut written: Vec<Location> = Vec::new();
    let mut add = |ingress: usize, suffix: &str, path: &str, kind| {
        let is_same = |it: &Location| {
            it.path == path && ((it.kind == "Exact") == (kind == "Exact") || path == "/")
        };
        if !written.iter().any(is_same) {
            let (service, path) = (format!("s{ingress}-{suffix}"), path.to_owned());
            written.push(Location {
                ingress,
                service,
                path,
                kind,
            });
        }
    };
    for (index, ingress) in members() {
        for (number, (kind, path)) in ingress.paths.iter().enumerate() {
            add(index, &number.to_string(), path, kind);
        }
    }
    if let Some((index, _)) = members().find(|(_, it)| it.has_default_backend) {
        add(index, "default", "/", "Prefix");
    }
    written.sort_by_key(|it| Reverse((it.path.len(), it.path.clone())));
    // A plain prefix becomes a directory, and an exact location unless that exists.
    let mut split = Vec::new();
    for mut location in written.clone() {
        let path = location.path.clone();
        if location.kind != "Exact" && path != "/" && !ingresses[location.ingress].has_regex() {
            let has_exact = written
                .iter()
                .any(|it| it.kind == "Exact" && it.path == path);
            if !has_exact && !path.ends_with('/') {
                split.push(Location {
                    kind: "Exact",
                    ..location.clone()
                });
            }
            location.path = format!("{}/", path.trim_end_matches('/'));
        }
        split.push(location);
    }
    split
}

/// Returns the location for a request. `ingresses` has the oldest first.
pub(super) fn select(ingresses: &[Ingress], host: &str, path: &str) -> Option<Location> {
    let server = server(ingresses, host);
    let locations = locations(ingresses, server);
    let find = |test: &dyn Fn(&Location) -> bool| locations.iter().find(|it| test(it)).cloned();
    // Without the path `/`, a named server has one with the annotations of its oldest Ingress.
    let has_root = server.is_empty() || find(&|it| it.path == "/" && it.kind != "Exact").is_some();
    let oldest = ingresses.iter().find(|it| it.host == server && !has_root);
    let mut owners = locations
        .iter()
        .map(|it| &ingresses[it.ingress])
        .chain(oldest);
    if owners.any(Ingress::has_regex) {
        return find(&|it| it.groups(path).is_some());
    }
    let prefixes = locations.iter();
    let prefixes = prefixes.filter(|it| it.kind != "Exact" && path.starts_with(&it.path));
    let longest =
        prefixes.min_by_key(|it| (Reverse(it.path.len()), it.ingress, it.service.clone()));
    find(&|it| it.kind == "Exact" && it.path == path).or(longest.cloned())
}
