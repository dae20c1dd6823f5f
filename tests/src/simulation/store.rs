//! The storage of the simulated API server. Objects are serialized once, because the simulation
//! shares its processors with the controllers.

use std::collections::{BTreeMap, HashMap};
use std::ops::Bound;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use serde_json::{Value, json};

/// The objects of all kinds, by the kind's plural name.
#[derive(Debug, Default)]
pub(super) struct ObjectStore {
    /// The latest resource version.
    pub(super) version: u64,
    /// A watch of pods from an earlier version gets `410 Gone`.
    pub(super) oldest_version: u64,
    /// The time that a list takes for each pod.
    pub(super) time_per_pod: Duration,
    /// The lists of pods that have reached their last page.
    pub(super) pod_lists: AtomicU64,
    kinds: HashMap<String, Collection>,
}

#[derive(Debug, Default)]
struct Collection {
    /// JSON by name. Names are unique across namespaces.
    objects: BTreeMap<String, String>,
    /// The lines of a watch, each with its resource version.
    events: Vec<(u64, String)>,
}

impl ObjectStore {
    /// Stores an object without an event, and returns its JSON.
    pub(super) fn insert(&mut self, plural: &str, mut object: Value) -> String {
        self.version += 1;
        object["metadata"]["resourceVersion"] = self.version.to_string().into();
        let json = object.to_string();
        self.collection(plural)
            .objects
            .insert(name_of(&object), json.clone());
        json
    }

    pub(super) fn create(&mut self, plural: &str, object: Value) {
        self.record("ADDED", plural, object);
    }

    pub(super) fn delete(&mut self, plural: &str, object: Value) {
        let name = name_of(&object);
        self.record("DELETED", plural, object);
        self.collection(plural).objects.remove(&name);
    }

    /// Replaces the status of an object, and returns its JSON if it exists.
    pub(super) fn set_status(&mut self, plural: &str, name: &str, status: Value) -> Option<String> {
        let stored = self.kinds.get(plural)?.objects.get(name)?;
        let mut object: Value = serde_json::from_str(stored).ok()?;
        object["status"] = status;
        Some(self.record("MODIFIED", plural, object))
    }

    /// Returns one page of a list. Its `continue` token is `<resource version>_<last name>`.
    pub(super) fn list(&self, plural: &str, token: &str, limit: usize) -> String {
        let latest = self.version.to_string();
        let (version, after) = token.split_once('_').unwrap_or((&latest, ""));
        let mut items = Vec::new();
        let mut next = None;
        if let Some(collection) = self.kinds.get(plural) {
            let range = (Bound::Excluded(after), Bound::Unbounded);
            for (name, json) in collection.objects.range::<str, _>(range).take(limit) {
                items.push(json.as_str());
                next = (items.len() == limit).then(|| format!("{version}_{name}"));
            }
        }
        if plural == "pods" && next.is_none() {
            self.pod_lists.fetch_add(1, Ordering::Relaxed);
        }
        let metadata = json!({"resourceVersion": version, "continue": next});
        format!(r#"{{"metadata":{metadata},"items":[{}]}}"#, items.join(","))
    }

    /// Returns the lines of a watch that has seen `version`.
    pub(super) fn events_after(&self, plural: &str, version: u64) -> impl Iterator<Item = &str> {
        let events = self.kinds.get(plural).map_or(&[][..], |kind| &kind.events);
        let seen = events.partition_point(|(event, _)| *event <= version);
        events[seen..].iter().map(|(_, line)| line.as_str())
    }

    /// Returns the number of objects of a kind whose JSON lacks some text.
    pub(super) fn count_without(&self, plural: &str, text: &str) -> usize {
        let objects = self
            .kinds
            .get(plural)
            .into_iter()
            .flat_map(|kind| kind.objects.values());
        objects.filter(|json| !json.contains(text)).count()
    }

    fn record(&mut self, event: &str, plural: &str, object: Value) -> String {
        let json = self.insert(plural, object);
        let version = self.version;
        let line = format!(r#"{{"type":"{event}","object":{json}}}"#) + "\n";
        self.collection(plural).events.push((version, line));
        json
    }

    fn collection(&mut self, plural: &str) -> &mut Collection {
        self.kinds.entry(plural.to_owned()).or_default()
    }
}

fn name_of(object: &Value) -> String {
    object["metadata"]["name"]
        .as_str()
        .unwrap_or_default()
        .to_owned()
}
