//! The reference-counted dependency graph of a stream's subscriptions.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use xds_api::type_url::TypeUrl;

use super::invalidation::{AffectedNames, NamePattern};
use super::translate::ResourceRef;

/// A reachable resource.
#[derive(Debug, Default, Clone)]
struct GraphNode {
    /// The number of subscriptions and nodes that refer to this one.
    ref_count: usize,
    links: Arc<[ResourceRef]>,
}

/// All resources reachable from the subscriptions, including missing ones that may appear later.
#[derive(Debug, Default, Clone)]
pub(crate) struct DependencyGraph {
    nodes: [BTreeMap<Arc<str>, GraphNode>; TypeUrl::ALL.len()],
    revision: u64,
}

/// Looks up the resources that a resource currently refers to.
pub(crate) trait LinkSource {
    fn links(&self, kind: TypeUrl, name: &Arc<str>) -> Arc<[ResourceRef]>;
}

impl DependencyGraph {
    pub(crate) fn contains(&self, kind: TypeUrl, name: &str) -> bool {
        self.nodes[kind.index()].contains_key(name)
    }

    /// Returns the resources that a reachable resource refers to.
    pub(crate) fn links(&self, kind: TypeUrl, name: &str) -> &[ResourceRef] {
        let node = self.nodes[kind.index()].get(name);
        node.map_or(&[], |node| &node.links)
    }

    /// Returns a number that changes whenever the set of reachable resources does.
    pub(crate) fn revision(&self) -> u64 {
        self.revision
    }

    /// Returns the approximate memory use in bytes, excluding the name strings.
    pub(crate) fn size(&self) -> usize {
        self.len() * size_of::<(Arc<str>, GraphNode)>()
    }

    fn len(&self) -> usize {
        self.nodes.iter().map(BTreeMap::len).sum()
    }

    pub(crate) fn names(&self, kind: TypeUrl) -> impl Iterator<Item = &Arc<str>> {
        self.nodes[kind.index()].keys()
    }

    /// Adds a reference. Appends newly reachable resources to `changed`.
    pub(crate) fn add(
        &mut self,
        link: &ResourceRef,
        links: &impl LinkSource,
        changed: &mut Vec<ResourceRef>,
    ) {
        let (kind, name) = link;
        let node = self.nodes[kind.index()].entry(name.clone()).or_default();
        node.ref_count += 1;
        if node.ref_count > 1 {
            return;
        }
        let found = links.links(*kind, name);
        node.links = found.clone();
        changed.push(link.clone());
        self.revision += 1;
        found.iter().for_each(|next| self.add(next, links, changed));
    }

    /// Removes a reference. Appends resources that become unreachable to `changed`.
    pub(crate) fn release(&mut self, link: &ResourceRef, changed: &mut Vec<ResourceRef>) {
        let (kind, name) = link;
        let table = &mut self.nodes[kind.index()];
        let Some(node) = table.get_mut(name) else {
            return;
        };
        node.ref_count -= 1;
        if node.ref_count > 0 {
            return;
        }
        let links = table
            .remove(name)
            .map(|node| node.links)
            .unwrap_or_default();
        changed.push(link.clone());
        self.revision += 1;
        links.iter().for_each(|next| self.release(next, changed));
    }

    /// Reloads a resource's links. Appends resources whose reachability changes to `changed`.
    pub(crate) fn refresh(
        &mut self,
        link: &ResourceRef,
        links: &impl LinkSource,
        changed: &mut Vec<ResourceRef>,
    ) {
        let (kind, name) = link;
        let Some(node) = self.nodes[kind.index()].get_mut(name) else {
            return;
        };
        let new = links.links(*kind, name);
        if new == node.links {
            return;
        }
        let old = std::mem::replace(&mut node.links, new.clone());
        // Add before releasing, so that a resource in both sets never becomes unreachable.
        new.iter().for_each(|next| self.add(next, links, changed));
        old.iter().for_each(|next| self.release(next, changed));
    }

    /// Returns the reachable resources that a change may affect. It visits the smaller of the two,
    /// because every stream gets the batch of all pods that changed during an outage.
    pub(crate) fn affected_by(&self, change: &AffectedNames<'_>) -> Vec<ResourceRef> {
        if change.pattern_count() > self.len() {
            self.all()
                .filter(|(kind, name)| change.contains(*kind, name))
                .collect()
        } else {
            change
                .names()
                .flat_map(|pattern| self.matching(pattern))
                .collect()
        }
    }

    /// Returns the reachable resources that match a pattern.
    fn matching<'a>(
        &'a self,
        (kind, pattern): &'a (TypeUrl, NamePattern),
    ) -> impl Iterator<Item = ResourceRef> + 'a {
        let nodes = &self.nodes[kind.index()];
        let (exact, prefixed) = match pattern {
            NamePattern::Exact(name) => (nodes.get_key_value(name.as_str()), None),
            NamePattern::Prefix(prefix) => (None, Some(with_prefix(nodes, prefix))),
        };
        let found = exact.into_iter().chain(prefixed.into_iter().flatten());
        found.map(|(name, _)| (*kind, name.clone()))
    }

    /// Returns all reachable resources.
    pub(crate) fn all(&self) -> impl Iterator<Item = ResourceRef> {
        let of_kind = |kind: TypeUrl| self.names(kind).map(move |name| (kind, name.clone()));
        TypeUrl::ALL.into_iter().flat_map(of_kind)
    }
}

/// Iterates over the nodes whose names start with `prefix`.
fn with_prefix<'a>(
    nodes: &'a BTreeMap<Arc<str>, GraphNode>,
    prefix: &'a str,
) -> impl Iterator<Item = (&'a Arc<str>, &'a GraphNode)> {
    let range = nodes.range::<str, _>((Bound::Included(prefix), Bound::Unbounded));
    range.take_while(move |(name, _)| name.starts_with(prefix))
}
