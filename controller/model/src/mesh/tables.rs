//! The stored objects, in one table for each declared kind.

use std::sync::Arc;

use imbl::OrdMap;

use super::Mesh;
use super::diff::changed_names;
use crate::kinds::WorkloadSelection;
use crate::kinds::{self, Metadata, Object, Spec, policy_target::PolicyTarget};
use crate::{AnyObject, Kind, Name, ObjectKey, in_namespace};

/// A stored object.
#[derive(Clone, Debug)]
pub struct ObjectEntry<S> {
    /// The parsed object.
    pub object: Object<S>,
    /// The stored form: canonical JSON.
    pub json: Arc<str>,
    /// The mesh index of its last change.
    pub changed_at: u64,
    /// See [`StoredObject::created_at`].
    pub created_at: u64,
    /// The author of its last change.
    pub author: Arc<str>,
}

impl<S> PartialEq for ObjectEntry<S> {
    fn eq(&self, other: &Self) -> bool {
        self.changed_at == other.changed_at
            && self.created_at == other.created_at
            && self.json == other.json
            && self.author == other.author
    }
}

impl<S> Eq for ObjectEntry<S> {}

/// All objects of one kind.
pub(crate) type ObjectTable<S> = OrdMap<Name, Arc<ObjectEntry<S>>>;

/// The stored form of an object.
#[derive(Clone, Copy, Debug)]
pub struct StoredObject<'a> {
    /// Canonical JSON.
    pub json: &'a Arc<str>,
    /// The mesh index of its last change.
    pub changed_at: u64,
    /// The mesh index of the creation of a route, a ListenerSet or a policy from `maille apply`,
    /// which orders them. 0 for other objects, and for those from before feature level 3 or, for a
    /// policy, 4.
    pub created_at: u64,
    /// The author of its last change.
    pub author: &'a Arc<str>,
}

macro_rules! declare_tables {
    ($($kind:ident = $number:tt, $spec:ident in $table:ident, $role:ident,
        $name:literal, $plural:literal, $short:tt, $group:ident;)*) => {
        #[derive(Clone, Debug, Default, PartialEq)]
        pub(crate) struct ObjectTables {
            $($table: ObjectTable<kinds::$spec>,)*
        }

        impl ObjectTables {
            fn get(&self, kind: Kind) -> &dyn AnyTable {
                match kind { $(Kind::$kind => &self.$table,)* }
            }

            /// Stores an object. Returns whether it already existed.
            pub(super) fn put(&mut self, object: AnyObject, stored: StoredObject<'_>) -> bool {
                match object { $(AnyObject::$kind(it) => put(&mut self.$table, &it, stored),)* }
            }

            /// Removes an object. Returns whether it existed.
            pub(super) fn remove(&mut self, key: &ObjectKey) -> bool {
                match key.kind() { $(Kind::$kind => self.$table.remove(&key.name).is_some(),)* }
            }

            /// Returns the objects that were added, removed or changed in `newer`.
            pub(super) fn changed_keys(&self, newer: &Self) -> Vec<ObjectKey> {
                let mut keys = Vec::new();
                $(for name in changed_names(&self.$table, &newer.$table) {
                    keys.push(ObjectKey::new(Kind::$kind, name));
                })*
                keys
            }
        }

        #[allow(dead_code, reason = "ServiceImports are derived, so their table stays empty")]
        impl Mesh {
            $(#[doc = concat!("Returns all `", $name, "` objects.")]
            pub const fn $table(&self) -> &ObjectTable<kinds::$spec> {
                &self.tables.$table
            })*
        }
    };
}
kinds::with_kinds!(declare_tables);

impl Mesh {
    /// Returns an object's stored JSON, with its `changed_at` and author.
    pub fn stored(&self, key: &ObjectKey) -> Option<StoredObject<'_>> {
        self.tables.get(key.kind()).stored(&key.name)
    }

    /// Returns a copy of a stored object of any kind.
    pub fn parsed(&self, key: &ObjectKey) -> Option<AnyObject> {
        // Stored objects were validated before they were written.
        AnyObject::from_json(key.kind(), self.stored(key)?.json).ok()
    }

    /// Returns all objects of a kind, sorted by name.
    pub fn list_stored(&self, kind: Kind) -> Vec<(&Name, StoredObject<'_>)> {
        self.tables.get(kind).list()
    }

    /// Returns the first name of a kind in a namespace.
    pub fn first_in_namespace(&self, kind: Kind, namespace: &str) -> Option<&Name> {
        self.tables.get(kind).first_in(namespace)
    }

    /// Returns the number of objects of a kind.
    pub fn count(&self, kind: Kind) -> usize {
        self.tables.get(kind).count()
    }

    /// Returns a policy's target, or `None` if the object is absent or no attached policy.
    pub(crate) fn policy_target(&self, policy: &ObjectKey) -> Option<&PolicyTarget> {
        self.tables.get(policy.kind()).target(&policy.name)
    }

    /// Returns the selection of an attached policy.
    pub(crate) fn policy_selection(&self, policy: &ObjectKey) -> Option<WorkloadSelection<'_>> {
        self.tables.get(policy.kind()).selection(&policy.name)
    }

    /// Returns a key that sorts the oldest policy first (GEP-713): the index of its creation by
    /// `maille apply`, and its creation time in Kubernetes.
    pub fn policy_age(&self, kind: Kind, name: &Name) -> (u64, Option<&str>) {
        let table = self.tables.get(kind);
        let time = table
            .metadata(name)
            .and_then(|it| it.creation_timestamp.as_deref());
        (table.stored(name).map_or(0, |it| it.created_at), time)
    }
}

/// The table of any kind.
trait AnyTable {
    fn stored(&self, name: &Name) -> Option<StoredObject<'_>>;
    fn list(&self) -> Vec<(&Name, StoredObject<'_>)>;
    fn first_in(&self, namespace: &str) -> Option<&Name>;
    fn count(&self) -> usize;
    fn metadata(&self, name: &Name) -> Option<&Metadata>;
    fn selection(&self, name: &Name) -> Option<WorkloadSelection<'_>>;
    fn target(&self, name: &Name) -> Option<&PolicyTarget>;
}

impl<S: Spec> AnyTable for ObjectTable<S> {
    fn stored(&self, name: &Name) -> Option<StoredObject<'_>> {
        self.get(name).map(|entry| stored(entry))
    }

    fn list(&self) -> Vec<(&Name, StoredObject<'_>)> {
        let entries = self.iter().map(|(name, entry)| (name, stored(entry)));
        entries.collect()
    }

    fn first_in(&self, namespace: &str) -> Option<&Name> {
        in_namespace(self, namespace).next().map(|(name, _)| name)
    }

    fn count(&self) -> usize {
        self.len()
    }

    fn metadata(&self, name: &Name) -> Option<&Metadata> {
        Some(&self.get(name)?.object.metadata)
    }

    fn selection(&self, name: &Name) -> Option<WorkloadSelection<'_>> {
        self.get(name)?.object.spec.attached_selection()
    }

    fn target(&self, name: &Name) -> Option<&PolicyTarget> {
        self.get(name)?.object.spec.attached_target()
    }
}

fn stored<S>(entry: &ObjectEntry<S>) -> StoredObject<'_> {
    StoredObject {
        json: &entry.json,
        changed_at: entry.changed_at,
        created_at: entry.created_at,
        author: &entry.author,
    }
}

fn put<S: Spec>(table: &mut ObjectTable<S>, object: &Object<S>, stored: StoredObject<'_>) -> bool {
    let name = Name::new(&*object.metadata.namespace, &*object.metadata.name);
    let entry = ObjectEntry {
        // A parsed list has space for at least four entries, and a copy has no spare capacity. That
        // saves two thirds of the memory of a typical route or policy.
        object: object.clone(),
        json: stored.json.clone(),
        changed_at: stored.changed_at,
        created_at: stored.created_at,
        author: stored.author.clone(),
    };
    table.insert(name, Arc::new(entry)).is_some()
}

#[cfg(test)]
mod tests {
    use crate::testing::{TestLog, service};

    #[test]
    fn a_stored_object_has_no_spare_capacity() {
        let mut log = TestLog::new();
        log.put(&service("web"));
        let services = log.state.mesh().services().values();
        let capacities = services.map(|entry| entry.object.spec.ports.capacity());
        assert_eq!(Vec::from_iter(capacities), [1]);
    }
}
