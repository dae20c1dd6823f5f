//! What was seen and is not agreed on yet. Pure: it holds no connection and reads no clock.

use std::collections::{BTreeMap, BTreeSet};

use prost::Message;

use super::endpoint_slices::is_written;
use super::reference_grant::GATEWAY_API;
use super::topology::{self, Zones};
use crate::model::kinds::feature_levels;
use crate::model::{Instance, Kind, Name, ObjectKey, Observe, ObservedObject, Source, State};

/// What one observation takes: an entry of the log stays small, and others get their turn.
const PARTS: usize = 512;
/// And so many bytes, with one part more at most: far below the largest write.
const BYTES: usize = 4 << 20;
/// Of what there is of a kind, this part may be missing from one list. More is likelier a list that is wrong.
const FREE_PERCENT: usize = 30;
/// So many may always be missing: a small namespace goes at once.
const ALWAYS_FREE: usize = 10;

/// The kinds that are watched one by one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(super) enum Watched {
    Namespaces,
    Objects(Kind),
    Pods,
    /// Endpoints that are written down; to the mesh they are pods without a sidecar.
    Slices,
    /// Nothing is agreed on of them: pods stand where their nodes do.
    Nodes,
    /// Nor of these: they say what becomes of routes.
    Grants,
    /// As which versions Gateway API's kinds can be watched.
    Versions,
}

impl Watched {
    /// As the API server names it in paths.
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Namespaces => "namespaces",
            Self::Objects(kind) => kind.plural(),
            Self::Pods => "pods",
            Self::Slices => "endpointslices",
            Self::Nodes => "nodes",
            Self::Grants => "referencegrants",
            Self::Versions => GATEWAY_API,
        }
    }
}

/// The name of something that is watched.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Key {
    Namespace(String),
    Object(ObjectKey),
    Pod(Name),
}

impl Key {
    /// In which it lies; none for a namespace itself.
    const fn namespace(&self) -> Option<&String> {
        match self {
            Self::Namespace(_) => None,
            Self::Object(key) => Some(&key.name.namespace),
            Self::Pod(name) => Some(&name.namespace),
        }
    }
}

/// Something as it was seen.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Seen {
    Namespace(String),
    Object(ObservedObject),
    /// A service that is one of both, by what else there is.
    Auto(Box<[ObservedObject; 2]>),
    /// One that is there and cannot be read: what is agreed on of it stays.
    Kept {
        key: ObjectKey,
        uid: String,
    },
    Pod(Box<Instance>),
}

impl Seen {
    fn key(&self) -> Key {
        match self {
            Self::Namespace(name) => Key::Namespace(name.clone()),
            Self::Object(object) => Key::Object(object.key.clone()),
            Self::Auto(both) => Key::Object(both[0].key.clone()),
            Self::Kept { key, .. } => Key::Object(key.clone()),
            Self::Pod(pod) => Key::Pod(pod.name.clone()),
        }
    }

    /// In which lists it stands.
    fn kind(&self) -> Watched {
        match self {
            Self::Namespace(_) => Watched::Namespaces,
            Self::Object(ObservedObject { key, .. }) | Self::Kept { key, .. } => {
                Watched::Objects(key.kind())
            }
            Self::Auto(both) => Watched::Objects(both[0].key.kind()),
            Self::Pod(pod) if is_written(pod) => Watched::Slices,
            Self::Pod(_) => Watched::Pods,
        }
    }

    /// How many bytes it adds to an observation, but for a name.
    fn bytes(&self) -> usize {
        match self {
            Self::Object(object) => object.encoded_len(),
            Self::Auto(both) => both[0].encoded_len(),
            Self::Pod(pod) => pod.encoded_len(),
            Self::Namespace(_) | Self::Kept { .. } => 0,
        }
    }

    /// Has it pass for no older than a version.
    fn raise(&mut self, oldest: u64) {
        let raise = |source: &mut Source| source.version = source.version.max(oldest);
        match self {
            Self::Object(object) => raise(&mut object.source),
            Self::Auto(both) => both.iter_mut().for_each(|one| raise(&mut one.source)),
            Self::Pod(pod) => pod.source.iter_mut().for_each(raise),
            Self::Namespace(_) | Self::Kept { .. } => {}
        }
    }
}

/// What became of a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Listed {
    /// It was taken.
    Taken,
    /// So many of those that there are were missing in it that nothing is deleted before a second list says the same.
    Doubted { missing: usize, of: usize },
}

/// What was seen since the last observation that was agreed on, and what was doubted.
#[derive(Debug, Default)]
pub(super) struct Book {
    /// `None`: it is gone.
    pending: BTreeMap<Key, Option<Seen>>,
    doubted: BTreeMap<Watched, BTreeSet<Key>>,
    /// None: not known yet.
    zones: Option<Zones>,
    /// What is seen passes for no older than this version.
    oldest: u64,
}

impl Book {
    /// One for a Kubernetes whose storage was restored: what is seen there counts, though versions up to this one are agreed on.
    pub(super) fn of_restored(newest: u64) -> Self {
        Self {
            oldest: newest,
            ..Self::default()
        }
    }

    /// Whether nothing is pending.
    pub(super) fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    /// Notes what is new or has changed.
    pub(super) fn saw(&mut self, mut seen: Seen) {
        seen.raise(self.oldest);
        self.pending.insert(seen.key(), Some(seen));
    }

    /// Notes what there is in each zone.
    pub(super) fn know(&mut self, zones: Zones) {
        self.zones = Some(zones);
    }

    /// Notes what is gone, by the API server's own word.
    pub(super) fn lost(&mut self, key: Key) {
        self.pending.insert(key, None);
    }

    /// Takes a complete list of one kind: what is missing in it is gone, whether it is agreed on or was only seen.
    pub(super) fn list(&mut self, kind: Watched, seen: Vec<Seen>, state: &State) -> Listed {
        let known = known(kind, state);
        let here: BTreeSet<Key> = seen.iter().map(Seen::key).collect();
        self.pending.retain(|key, seen| {
            let listed = seen.as_ref().is_some_and(|seen| seen.kind() == kind);
            !listed || here.contains(key) || known.contains(key)
        });
        for one in seen {
            self.saw(one);
        }
        let missing: BTreeSet<Key> = known.difference(&here).cloned().collect();
        let free = ALWAYS_FREE.max(known.len() * FREE_PERCENT / 100);
        // Where many come and go, some more have gone since the list that was doubted.
        let before = self.doubted.remove(&kind).unwrap_or_default();
        if missing.difference(&before).count() > free {
            let doubted = Listed::Doubted {
                missing: missing.len(),
                of: known.len(),
            };
            self.doubted.insert(kind, missing);
            return doubted;
        }
        for key in missing {
            self.lost(key);
        }
        Listed::Taken
    }

    /// What is pending of a pod, else what is agreed on.
    pub(super) fn pod(&self, name: &Name, state: &State) -> Option<Instance> {
        match self.pending.get(&Key::Pod(name.clone())) {
            Some(Some(Seen::Pod(pod))) => Some(Instance::clone(pod)),
            Some(_) => None,
            None => {
                let entry = state.mesh().instances().get(name)?;
                let instance = &entry.instance;
                instance.source.is_some().then(|| instance.clone())
            }
        }
    }

    /// The next observation: the differences from what is agreed on, so many as go at once. What makes none is forgotten, but for a service that may be
    /// another as soon as its endpoints are.
    pub(super) fn observation(&mut self, term: u64, state: &State) -> Observe {
        let mut observe = Observe {
            term,
            ..Observe::default()
        };
        let zones = self.zones.as_ref();
        let mut bytes = 0;
        self.pending.retain(|key, seen| {
            let count = observe.len();
            // What is seen of a namespace that goes would go with it, and may be of the next one of that name.
            let goes = key.namespace();
            let goes = goes.is_some_and(|name| observe.gone_namespaces.contains(name));
            if count >= PARTS || bytes >= BYTES || goes {
                return true;
            }
            let is_kept = match seen {
                Some(Seen::Auto(both)) => {
                    let now = topology::chosen(both, zones, state.mesh());
                    add(&mut observe, key, Some(&Seen::Object(now.clone())), state);
                    true
                }
                _ => add(&mut observe, key, seen.as_ref(), state),
            };
            if observe.len() > count {
                bytes += seen.as_ref().map_or(0, Seen::bytes);
            }
            is_kept
        });
        observe
    }

    /// Forgets what an observation held, and has not been seen otherwise since. Settings are looked at once more: services that came with them may have
    /// left too few addresses.
    pub(super) fn agreed(&mut self, observe: &Observe) {
        let objects = observe.objects.iter();
        let objects = objects.filter(|object| object.key.kind() != Kind::MeshSettings);
        let objects = objects.cloned().map(Seen::Object);
        let pods = observe.pods.iter().cloned();
        let pods = pods.map(|pod| Seen::Pod(Box::new(pod)));
        let namespaces = observe.namespaces.iter().cloned().map(Seen::Namespace);
        for seen in objects.chain(pods).chain(namespaces) {
            let key = seen.key();
            if self.pending.get(&key) == Some(&Some(seen)) {
                self.pending.remove(&key);
            }
        }
        let objects = observe.gone_objects.iter().cloned().map(Key::Object);
        let pods = observe.gone_pods.iter().cloned().map(Key::Pod);
        let namespaces = observe.gone_namespaces.iter().cloned().map(Key::Namespace);
        for key in objects.chain(pods).chain(namespaces) {
            if self.pending.get(&key) == Some(&None) {
                self.pending.remove(&key);
            }
        }
    }

    /// Forgets the objects of an observation of which nothing was taken. A service that may be another would be said again at once, for ever.
    pub(super) fn skipped(&mut self, observe: &Observe) {
        for object in &observe.objects {
            self.pending.remove(&Key::Object(object.key.clone()));
        }
    }
}

/// Everything of a kind that is agreed on, and observed.
fn known(kind: Watched, state: &State) -> BTreeSet<Key> {
    let mesh = state.mesh();
    match kind {
        Watched::Namespaces => mesh
            .kubernetes()
            .iter()
            .cloned()
            .map(Key::Namespace)
            .collect(),
        Watched::Objects(kind) => {
            let all = state.observed().keys();
            let of_kind = all.filter(|key| key.kind() == kind);
            of_kind.cloned().map(Key::Object).collect()
        }
        Watched::Pods | Watched::Slices => {
            let written = kind == Watched::Slices;
            let all = mesh.instances().iter();
            let observed = all.filter(|(_, entry)| entry.instance.source.is_some());
            let of_kind = observed.filter(|(_, entry)| is_written(&entry.instance) == written);
            of_kind.map(|(name, _)| Key::Pod(name.clone())).collect()
        }
        Watched::Nodes | Watched::Grants | Watched::Versions => BTreeSet::new(),
    }
}

/// What lies in a namespace that is not Kubernetes' yet, or never will be, waits for that; so does what people write there.
fn waits(key: &Key, state: &State) -> bool {
    match key {
        Key::Namespace(_) => false,
        Key::Object(key) => !state.may_observe(key),
        // A host that has the pod's name keeps it for as long as it is there.
        Key::Pod(name) => {
            let mesh = state.mesh();
            let known = mesh.instances().get(name);
            !mesh.is_of_kubernetes(&name.namespace)
                || known.is_some_and(|entry| entry.instance.source.is_none())
        }
    }
}

/// Adds a part that makes a difference; answers whether it is to be kept until it is agreed on.
fn add(observe: &mut Observe, key: &Key, seen: Option<&Seen>, state: &State) -> bool {
    if waits(key, state) {
        return seen.is_some();
    }
    let mesh = state.mesh();
    match (key, seen) {
        // Kubernetes ends a namespace after all that is in it. Where the watches of that are faster, they may tell of the next one of that name already.
        (Key::Namespace(name), None) if is_inhabited(name, state) => true,
        (Key::Namespace(name), seen) => {
            let list = match seen {
                Some(_) => &mut observe.namespaces,
                None => &mut observe.gone_namespaces,
            };
            let differs = mesh.is_of_kubernetes(name) != seen.is_some();
            if differs {
                list.push(name.clone());
            }
            differs
        }
        (Key::Object(_), Some(Seen::Object(object))) => add_object(observe, object, state),
        (Key::Pod(name), Some(Seen::Pod(pod))) => {
            let known = mesh.instances().get(name).map(|entry| &entry.instance);
            // A downgraded pod stays pending, so that its other fields follow when the level rises.
            let downgraded = pod.downgraded(mesh.level());
            let pod = downgraded.as_ref().unwrap_or(pod);
            let same = known.is_some_and(|known| is_equal(known, pod));
            if !same {
                observe.pods.push(Instance::clone(pod));
            }
            !same || downgraded.is_some()
        }
        (Key::Object(key), seen) => {
            let known = state.observed().get(key);
            // Where another of the name was agreed on, that one is gone.
            let differs = known.is_some_and(|known| match seen {
                Some(Seen::Kept { uid, .. }) => *uid != known.uid,
                _ => true,
            });
            if differs {
                observe.gone_objects.push(key.clone());
            }
            differs
        }
        (Key::Pod(name), _) => {
            let known = mesh.instances().get(name);
            let differs = known.is_some_and(|entry| entry.instance.source.is_some());
            if differs {
                observe.gone_pods.push(name.clone());
            }
            differs
        }
    }
}

/// `add` of an object that is there.
fn add_object(observe: &mut Observe, object: &ObservedObject, state: &State) -> bool {
    let ObservedObject { key, json, source } = object;
    let (kind, mesh) = (key.kind(), state.mesh());
    // Kubernetes' own services have no status to say what they wait for: meanwhile they are what an older controller makes of them.
    let older = match kind {
        Kind::Service => feature_levels::older(kind, json, mesh.level()),
        _ => None,
    };
    let json = older.as_ref().unwrap_or(json);
    let stored = mesh.stored(key);
    let same = stored.is_some_and(|stored| **stored.json == **json)
        && is_same(state.observed().get(key), source);
    // Settings that would cost services their addresses wait until there are enough, and what not every controller reads until they all do.
    let fits = || {
        (kind != Kind::MeshSettings || state.has_addresses(json))
            && state.too_new(kind, json).is_none()
    };
    if !same && fits() {
        observe.objects.push(ObservedObject {
            key: key.clone(),
            json: json.clone(),
            source: source.clone(),
        });
    }
    !same || older.is_some()
}

/// Whether something is agreed on that was observed in a namespace.
fn is_inhabited(namespace: &str, state: &State) -> bool {
    let here = |name: &Name| name.namespace == namespace;
    let instances = state.mesh().instances().range(Name::new(namespace, "")..);
    let mut instances = instances.take_while(|(name, _)| here(name));
    let mut objects = state.observed().keys();
    instances.any(|(_, entry)| entry.instance.source.is_some())
        || objects.any(|key| key.kind() != Kind::MeshSettings && here(&key.name))
}

/// Whether it is the same object, in whatever version: what the mesh makes of it is compared beside.
fn is_same(known: Option<&Source>, seen: &Source) -> bool {
    known.is_some_and(|known| known.uid == seen.uid)
}

/// Whether a pod is the same to the mesh, though its version may be newer.
fn is_equal(known: &Instance, seen: &Instance) -> bool {
    let (Some(before), Some(after)) = (&known.source, &seen.source) else {
        return false;
    };
    before.uid == after.uid && {
        let mut same = seen.clone();
        same.source = known.source.clone();
        same == *known
    }
}

#[cfg(test)]
mod tests;
