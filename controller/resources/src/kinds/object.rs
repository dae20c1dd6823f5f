//! Objects of any kind, and their JSON serialization.

use std::{fmt, sync::Arc};

use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::{DeserializeOwned, Error as _},
    ser::SerializeStruct,
};

use super::policy_target::{AttachedPolicy, PolicyTarget};
use super::{Kind, KindRole, Metadata, RouteSpec, WorkloadSelection};

/// Implements the methods of [`Spec`] that a role demands.
macro_rules! role_methods {
    (Route) => {
        fn as_route(&self) -> Option<&dyn RouteSpec> {
            Some(self)
        }

        fn as_route_mut(&mut self) -> Option<&mut dyn RouteSpec> {
            Some(self)
        }
    };
    (ClientPolicy) => {
        role_methods!(ServerPolicy);
    };
    (ServerPolicy) => {
        fn attached_target(&self) -> Option<&PolicyTarget> {
            self.target()
        }

        fn attached_selection(&self) -> Option<WorkloadSelection<'_>> {
            self.target().is_none().then(|| self.selection())
        }
    };
    ($other:ident) => {};
}

macro_rules! declare_objects {
    ($($kind:ident = $number:tt, $spec:ident in $table:ident, $role:ident,
        $name:literal, $plural:literal, $short:tt, $group:ident;)*) => {
        $(impl Spec for super::$spec {
            const KIND: Kind = Kind::$kind;

            role_methods!($role);
        })*

        /// An object whose kind is known only at run time.
        #[derive(Clone, Debug, PartialEq)]
        pub enum AnyObject {
            $(#[doc = $name] $kind(Arc<Object<super::$spec>>),)*
        }

        impl AnyObject {
            /// Parses the JSON of an object. Fails if it is not an object of `kind`.
            pub fn from_json(kind: Kind, json: &str) -> Result<Self, KindError> {
                Ok(match kind {
                    $(Kind::$kind => Self::$kind(Arc::new(Object::from_json(json)?)),)*
                })
            }

            /// Returns the canonical JSON for storage.
            pub fn to_json(&self) -> String {
                match self { $(Self::$kind(object) => object.to_json(),)* }
            }

            /// Returns the object's kind.
            pub fn kind(&self) -> Kind {
                match self { $(Self::$kind(_) => Kind::$kind,)* }
            }

            /// Returns the object's metadata.
            pub fn metadata(&self) -> &Metadata {
                match self { $(Self::$kind(object) => &object.metadata,)* }
            }

            /// Returns the object's metadata, to change it.
            pub fn metadata_mut(&mut self) -> &mut Metadata {
                match self { $(Self::$kind(object) => &mut Arc::make_mut(object).metadata,)* }
            }

            /// Returns the spec if the object is a route.
            pub fn route(&self) -> Option<&dyn RouteSpec> {
                match self { $(Self::$kind(object) => object.spec.as_route(),)* }
            }

            /// Returns the mutable spec if the object is a route.
            pub fn route_mut(&mut self) -> Option<&mut dyn RouteSpec> {
                match self { $(Self::$kind(object) => Arc::make_mut(object).spec.as_route_mut(),)* }
            }

            /// Returns the target if the object is an attached policy.
            pub fn attached_target(&self) -> Option<&PolicyTarget> {
                match self { $(Self::$kind(object) => object.spec.attached_target(),)* }
            }

            /// Returns the selection if the object is a policy without a target, for its own
            /// namespace.
            pub fn selection(&self) -> Option<WorkloadSelection<'_>> {
                if let Self::AuthorizationPolicy(policy) = self {
                    let is_local = policy.spec.target_ref.is_none() && !policy.spec.is_mesh_wide();
                    return is_local.then(|| policy.spec.selection());
                }
                match self { $(Self::$kind(object) => object.spec.attached_selection(),)* }
            }
        }
    };
}
super::with_kinds!(declare_objects);

impl AnyObject {
    /// Returns the key under which the object is stored.
    pub fn key(&self) -> crate::ObjectKey {
        let metadata = self.metadata();
        crate::ObjectKey::new(
            self.kind(),
            crate::Name::new(&*metadata.namespace, &*metadata.name),
        )
    }

    /// Returns the target if the object is an attached policy that servers enforce.
    pub fn server_target(&self) -> Option<&PolicyTarget> {
        self.attached_target()
            .filter(|_| self.kind().role() == KindRole::ServerPolicy)
    }
}

/// The `spec` type of a kind.
pub trait Spec:
    Serialize + DeserializeOwned + Clone + PartialEq + fmt::Debug + Send + Sync + 'static
{
    /// The kind that has this `spec`.
    const KIND: Kind;

    /// Returns the spec if it is that of a route.
    fn as_route(&self) -> Option<&dyn RouteSpec> {
        None
    }

    /// Like [`Self::as_route`], for changes.
    fn as_route_mut(&mut self) -> Option<&mut dyn RouteSpec> {
        None
    }

    /// Returns the target if the spec is that of an attached policy.
    fn attached_target(&self) -> Option<&PolicyTarget> {
        None
    }

    /// Returns the selection if the spec is that of an attached policy without a target.
    fn attached_selection(&self) -> Option<WorkloadSelection<'_>> {
        None
    }
}

/// A Kubernetes-shaped object. Its JSON has `apiVersion`, `kind`, `metadata` and `spec`, in this
/// order.
#[derive(Clone, Debug, PartialEq)]
pub struct Object<S> {
    /// Name, namespace, labels, annotations.
    pub metadata: Metadata,
    /// The desired state.
    pub spec: S,
}

impl<S: Spec> Object<S> {
    /// Returns the canonical JSON for storage: compact, in fixed field order, with sorted maps and
    /// no defaults.
    pub fn to_json(&self) -> String {
        serde_json::to_string(self)
            .expect("an object's maps have string keys, so it always serializes")
    }

    /// Parses stored JSON. Fails if it is not an object of this kind.
    pub fn from_json(json: &str) -> Result<Self, KindError> {
        serde_json::from_str(json).map_err(|source| KindError {
            kind: S::KIND,
            source,
        })
    }
}

/// The error for JSON that is not an object of the expected kind.
#[derive(Debug, thiserror::Error)]
#[error("JSON does not read as {kind}")]
pub struct KindError {
    kind: Kind,
    source: serde_json::Error,
}

impl<S: Spec> Serialize for Object<S> {
    fn serialize<Z: Serializer>(&self, serializer: Z) -> Result<Z::Ok, Z::Error> {
        let mut fields = serializer.serialize_struct("Object", 4)?;
        fields.serialize_field("apiVersion", S::KIND.api_version())?;
        fields.serialize_field("kind", S::KIND.name())?;
        fields.serialize_field("metadata", &self.metadata)?;
        fields.serialize_field("spec", &self.spec)?;
        fields.end()
    }
}

impl<'de, S: Spec> Deserialize<'de> for Object<S> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let raw = RawObject::<S>::deserialize(deserializer)?;
        if raw.kind != S::KIND.name() || raw.api_version != S::KIND.api_version() {
            let (kind, version) = (S::KIND.name(), S::KIND.api_version());
            return Err(D::Error::custom(format!(
                "expected apiVersion `{version}` and kind `{kind}`"
            )));
        }
        Ok(Self {
            metadata: raw.metadata,
            spec: raw.spec,
        })
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields, bound = "S: Spec")]
struct RawObject<S> {
    api_version: String,
    kind: String,
    metadata: Metadata,
    spec: S,
}
