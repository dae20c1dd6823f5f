//! A Kubernetes mesh that is read through one cache, so that a test also fails if a change does not
//! invalidate a resource.

use serde_json::{Value, json};

use super::*;
use crate::cache::ResourceCache;
use crate::scope::{ClientContext, Scope};
use controller_model::services::slices::SERVICE_NAME_LABEL;
use controller_model::{AnyObject, Health, InstancePort, MeshMode};

pub(super) struct CachedMesh {
    pub(super) log: TestLog,
    cache: ResourceCache,
}

impl CachedMesh {
    /// Creates the namespaces `shop` and `bank`.
    pub(super) fn new() -> Self {
        let log = TestLog::new();
        let cache = ResourceCache::new(&log.state);
        let mut mesh = Self { log, cache };
        mesh.observe(|observation| {
            observation.namespaces = vec!["shop".to_owned(), "bank".to_owned()]
        });
        mesh
    }

    pub(super) fn observe(&mut self, fill: impl FnOnce(&mut Observe)) {
        let mut observation = Observe::default();
        fill(&mut observation);
        assert_eq!(self.log.run(Command::Observe(observation)).skipped, 0);
        self.cache.publish(&self.log.state);
    }

    pub(super) fn put_pods(&mut self, pods: impl Into<Vec<Instance>>) {
        self.observe(|observation| observation.pods = pods.into());
    }

    pub(super) fn remove_pod(&mut self, name: &str) {
        self.observe(|observation| observation.deleted_pods = vec![Name::new("shop", name)]);
    }

    /// Puts an object named `<namespace>/<name>`.
    pub(super) fn put(&mut self, kind: Kind, name: &str, spec: Value) {
        let (namespace, name) = name.split_once('/').unwrap();
        let object = json!({
            "apiVersion": kind.api_version(), "kind": kind.name(),
            "metadata": {"namespace": namespace, "name": name}, "spec": spec,
        });
        let object = ObservedObject {
            key: ObjectKey::new(kind, Name::new(namespace, name)),
            json: AnyObject::from_json(kind, &object.to_string())
                .unwrap()
                .to_json(),
            source: source(name, 1),
            manager: String::new(),
        };
        self.observe(|observation| observation.objects = vec![object]);
    }

    /// Puts a Service that maps port 80 to pod port 8080, with the fields in `extra`.
    pub(super) fn put_service(&mut self, name: &str, extra: Value) {
        let mut spec = json!({
            "selector": {"app": "web"}, "clusterIPs": ["10.96.0.7"],
            "ports": [{"port": 80, "targetPort": 8080}],
        });
        for (field, value) in extra.as_object().unwrap() {
            spec[field] = value.clone();
        }
        self.put(Kind::Service, name, spec);
    }

    /// Returns a resource as a client on node `one` in zone `eu/a` receives it.
    pub(super) fn get<M: Message + Default>(
        &self,
        dialect: Dialect,
        kind: TypeUrl,
        name: &str,
    ) -> Option<M> {
        let client = ClientContext {
            namespace: "shop",
            locality: "eu/a@one",
        };
        let (scope, published) = (Scope::stable(dialect), self.cache.published());
        let found = self
            .cache
            .get_for(client, scope, &published, kind, &name.into())?;
        Some(M::decode(found.resource.body().clone()).unwrap())
    }

    /// Returns whether every Envoy receives a listener of this name.
    pub(super) fn is_envoy_listener(&self, name: &str) -> bool {
        let roots = self
            .cache
            .published()
            .wildcards(Scope::stable(Dialect::Envoy));
        let listener = self.get::<Listener>(Dialect::Envoy, TypeUrl::Listener, name);
        roots.contains(&(TypeUrl::Listener, name.into())) && listener.is_some()
    }
}

/// Returns the ready, meshed pod `web-<number>` at `10.0.0.<number>`.
pub(super) fn numbered_pod(number: u8) -> Instance {
    let name = format!("web-{number}");
    Instance {
        addresses: vec![format!("10.0.0.{number}")],
        ..pod(&name, source(&name, 1))
    }
}

/// Returns the EndpointSlice endpoint `listed-<number>` of `shop/web`, at `10.0.0.<number>`.
pub(super) fn slice_endpoint(number: u8, port: u32, health: Health) -> Instance {
    Instance {
        name: Name::new("shop", format!("listed-{number}")),
        addresses: vec![format!("10.0.0.{number}")],
        labels: [(SERVICE_NAME_LABEL.to_owned(), "web".to_owned())].into(),
        ports: vec![InstancePort {
            port,
            health: health as i32,
            ..InstancePort::default()
        }],
        mesh: MeshMode::None as i32,
        source: Some(source("slice", 1)),
        ..Instance::default()
    }
}
