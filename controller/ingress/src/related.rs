//! Finds the Ingresses whose findings a change of one Ingress can alter, and those on which these
//! findings depend. The review of a change need not translate any other.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use super::source::{Input, Source};

/// Something through which Ingresses affect each other.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Link {
    /// Without `www.`, which `from-to-www-redirect` adds or removes.
    Host(String),
    /// The namespace and the name of a backend, whose TLS and canary its Ingresses share.
    Service(String, String),
}

#[derive(Debug, Default)]
struct Links {
    served: BTreeSet<Link>,
    /// Those that it serves, and the host of its `auth-url`.
    used: BTreeSet<Link>,
}

impl Link {
    fn host(name: &str) -> Self {
        let name = name.trim_end_matches('.').to_ascii_lowercase();
        Self::Host(name.trim_start_matches("www.").to_owned())
    }
}

impl Links {
    fn read(input: &Input<'_>) -> Self {
        let source = Source::read(input);
        let mut served = BTreeSet::from_iter(source.rules.keys().map(|it| Link::host(it)));
        if source.is_catch_all {
            served.insert(Link::host(""));
        }
        served.extend(hosts_in(&source, "server-alias"));
        let paths = source.rules.values().flatten();
        let backends = paths.filter_map(|path| path.backend.as_ref());
        for backend in backends.chain(&source.default_backend) {
            served.insert(Link::Service(
                source.namespace.clone(),
                backend.service.clone(),
            ));
        }
        let mut used = served.clone();
        used.extend(hosts_in(&source, "auth-url"));
        Self { served, used }
    }
}

/// Returns every word of an annotation that could be a host, also from the Ingress's class.
fn hosts_in(source: &Source, annotation: &str) -> Vec<Link> {
    let is_separator = |it: char| !it.is_ascii_alphanumeric() && !"-.*".contains(it);
    let mut hosts = Vec::new();
    for (key, value) in source
        .class_annotations
        .iter()
        .flatten()
        .chain(&source.annotations)
    {
        if key.ends_with(annotation) {
            let words = value.split(is_separator).filter(|word| !word.is_empty());
            hosts.extend(words.map(Link::host));
        }
    }
    hosts
}

/// The keys of the Ingresses that have each link.
type KeysByLink = BTreeMap<Link, BTreeSet<String>>;

/// The links between the Ingresses of a cluster. The caller chooses each one's key.
#[derive(Debug, Default)]
pub struct IngressLinks {
    by_key: BTreeMap<String, Links>,
    serving: KeysByLink,
    using: KeysByLink,
}

impl IngressLinks {
    /// Adds or replaces an Ingress.
    pub fn insert(&mut self, key: &str, input: &Input<'_>) {
        self.remove(key);
        let links = Links::read(input);
        for (index, links) in [
            (&mut self.serving, &links.served),
            (&mut self.using, &links.used),
        ] {
            for link in links {
                let keys = index.entry(link.clone()).or_default();
                keys.insert(key.to_owned());
            }
        }
        self.by_key.insert(key.to_owned(), links);
    }

    /// Removes an Ingress, if there is one with this key.
    pub fn remove(&mut self, key: &str) {
        let links = self.by_key.remove(key).unwrap_or_default();
        for (index, links) in [
            (&mut self.serving, links.served),
            (&mut self.using, links.used),
        ] {
            for link in links {
                if let Entry::Occupied(mut keys) = index.entry(link) {
                    keys.get_mut().remove(key);
                    if keys.get().is_empty() {
                        keys.remove();
                    }
                }
            }
        }
    }

    /// Returns the Ingresses that a review needs, if the one with `key` becomes `changed`.
    pub fn related(&self, key: &str, changed: &Input<'_>) -> BTreeSet<&str> {
        let changed = Links::read(changed);
        let mut found = BTreeSet::from_iter(self.by_key.get_key_value(key).map(|it| &**it.0));
        // First those that it may affect, and then those on which their findings depend.
        self.follow(&mut found, &changed, |it| &it.served, &self.using);
        self.follow(&mut found, &changed, |it| &it.used, &self.serving);
        found
    }

    /// Adds the Ingresses that `changed` and the `found` ones lead to. One leads to those that
    /// `index` has for one of its `outgoing` links.
    fn follow<'a>(
        &'a self,
        found: &mut BTreeSet<&'a str>,
        changed: &Links,
        outgoing: fn(&Links) -> &BTreeSet<Link>,
        index: &'a KeysByLink,
    ) {
        let mut pending = Vec::from_iter(found.iter().map(|key| &self.by_key[*key]));
        pending.push(changed);
        let mut visited = BTreeSet::new();
        while let Some(links) = pending.pop() {
            for link in outgoing(links) {
                if !visited.insert(link) {
                    continue;
                }
                for key in index.get(link).into_iter().flatten() {
                    if found.insert(key) {
                        pending.push(&self.by_key[key]);
                    }
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::annotations::PREFIX;

    fn ingress(host: &str, service: &str, annotation: &str, value: &str) -> Value {
        let backend = json!({"service": {"name": service, "port": {"number": 80}}});
        let path = json!({"path": "/", "pathType": "Prefix", "backend": backend});
        json!({
            "metadata": {"name": service, "annotations": {format!("{PREFIX}{annotation}"): value}},
            "spec": {"rules": [{"host": host, "http": {"paths": [path]}}]},
        })
    }

    #[test]
    fn a_change_concerns_its_hosts_its_backends_and_the_users_of_its_authorizer() {
        let login = "https://login.test/check";
        let ingresses = [
            ingress("login.test", "login", "ssl-redirect", "true"),
            ingress("shop.test", "shop", "auth-url", login),
            ingress("wiki.test", "wiki", "auth-url", login),
            ingress("www.shop.test", "home", "from-to-www-redirect", "true"),
            ingress("blog.test", "blog", "server-alias", "news.test"),
            ingress("news.test", "news", "ssl-redirect", "true"),
            ingress("feed.test", "news", "ssl-redirect", "true"),
        ];
        let inputs = ingresses.each_ref().map(|ingress| Input {
            ingress,
            class: None,
        });
        let mut links = IngressLinks::default();
        for (position, input) in inputs.iter().enumerate() {
            links.insert(&position.to_string(), input);
        }
        let related = |links: &IngressLinks, key: &str, becomes: usize| {
            Vec::from_iter(links.related(key, &inputs[becomes])).join(" ")
        };
        assert_eq!(related(&links, "0", 0), "0 1 2 3");
        assert_eq!(related(&links, "1", 1), "0 1 3");
        assert_eq!(related(&links, "2", 2), "0 2");
        assert_eq!(related(&links, "4", 4), "4 5 6");
        assert_eq!(related(&links, "new", 2), "0 2");
        assert_eq!(related(&links, "2", 6), "0 2 4 5 6");

        links.remove("5");
        assert_eq!(related(&links, "4", 4), "4");
        links.insert("1", &inputs[4]);
        assert_eq!(related(&links, "0", 0), "0 2");
    }
}
