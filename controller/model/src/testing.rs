//! Fixtures for tests: a state to which commands are applied, and the objects to write to it.
#![allow(clippy::new_without_default, clippy::unwrap_used)]

pub mod acme;
pub mod observe;
pub mod peering;
pub mod random;
pub mod upgrade;

use super::{
    AnyObject, ApplyResult, Command, Instance, InstancePort, Kind, Name, ObjectKey, Proposal,
    State,
    command::{DeleteObject, HealthChange, Initialize, PutObject, ReportHealth, WriteObjects},
    kinds::MtlsPort,
};
use std::sync::Arc;
use xds_api::node::LEVEL;

pub use controller_resources::testing::key_pair;

/// A state to which tests apply commands, one per log entry.
#[derive(Debug)]
pub struct TestLog {
    pub state: State,
    pub index: u64,
    pub time_millis: u64,
}

impl TestLog {
    /// Returns a mesh at the feature level of this version, whose mTLS uses the mesh port.
    pub fn new() -> Self {
        Self::at_level(LEVEL)
    }

    pub fn at_level(level: u32) -> Self {
        Self::initialized(level, MtlsPort::Mesh)
    }

    /// Returns a mesh as this version founds it, whose mTLS uses the application's ports.
    pub fn founded() -> Self {
        Self::initialized(LEVEL, MtlsPort::Application)
    }

    fn initialized(level: u32, default_port: MtlsPort) -> Self {
        let mut log = Self {
            state: State::default(),
            index: 0,
            time_millis: 1_800_000_000_000,
        };
        log.state.mesh.level = level;
        log.run(Command::Initialize(Initialize {
            cluster_id: "c1".to_owned(),
            trust_domain: "test.mesh".to_owned(),
            incarnation: 7,
            founding_id: String::new(),
            defaults_to_application_ports: default_port == MtlsPort::Application,
        }))
        .into_result()
        .unwrap();
        log
    }

    pub fn run(&mut self, command: Command) -> ApplyResult {
        self.run_as("", 0, command)
    }

    pub(crate) fn run_as(&mut self, client: &str, sequence: u64, command: Command) -> ApplyResult {
        self.index += 1;
        let proposal = Proposal {
            author: "spiffe://test.mesh/admin/ann".to_owned(),
            client: client.to_owned(),
            sequence,
            time_millis: self.time_millis,
            command,
        };
        let proposal = Proposal::decode(proposal.encode()).unwrap();
        self.state.apply(self.index, &proposal)
    }

    /// Puts objects, given as YAML.
    pub fn put(&mut self, yaml: &str) -> ApplyResult {
        self.run(puts(yaml))
    }

    /// Raises the feature level to one that this binary supports.
    pub fn set_level(&mut self, level: u32) {
        let command = Command::SetLevel(super::command::SetLevel { level });
        self.run(command).into_result().unwrap();
    }

    /// Sets the next release's feature level directly, because this binary cannot decode it from a
    /// log.
    pub fn raise_level(&mut self) {
        self.state.mesh.level = LEVEL + 1;
    }

    /// Reports the health of port 8080 of a generation-1 instance in `shop`.
    pub fn set_health(&mut self, instance: &str, health: i32) {
        let change = HealthChange {
            name: Name::new("shop", instance),
            generation: 1,
            port: 8080,
            health,
        };
        let report = ReportHealth {
            changes: vec![change],
        };
        self.run(Command::ReportHealth(report))
            .into_result()
            .unwrap();
    }

    pub fn delete(&mut self, kind: Kind, namespace: &str, name: &str) -> ApplyResult {
        let delete = DeleteObject {
            key: ObjectKey::new(kind, Name::new(namespace, name)),
            expected: None,
        };
        self.run(Command::WriteObjects(WriteObjects {
            puts: vec![],
            deletes: vec![delete],
        }))
    }
}

pub fn puts(yaml: &str) -> Command {
    let parsed = crate::manifest::read([("test.yaml", yaml)]);
    assert!(parsed.problems.is_empty(), "{:?}", parsed.problems);
    let put = |item: &crate::manifest::ParsedObject| {
        let mut object = item.object.clone();
        if let (AnyObject::Secret(secret), Some(_)) = (&mut object, &item.private_key) {
            Arc::make_mut(secret).spec.sealed_key = "placeholder".to_owned();
        }
        PutObject {
            key: item.key.clone(),
            json: object.to_json(),
            expected: None,
        }
    };
    Command::WriteObjects(WriteObjects {
        puts: parsed.objects.iter().map(put).collect(),
        deletes: vec![],
    })
}

pub fn service(name: &str) -> String {
    format!(
        "apiVersion: v1\nkind: Service\nmetadata: {{name: {name}}}\nspec: {{selector: {{app: {name}}}, ports: [{{port: 80, targetPort: 8080, appProtocol: http}}]}}\n---\n"
    )
}

/// Returns a Secret with a new certificate, which is also its `ca.crt`.
pub fn tls_secret(namespace: &str, name: &str) -> String {
    let (certificate, key) = key_pair();
    let data = serde_json::json!({"tls.crt": certificate, "tls.key": key, "ca.crt": certificate});
    format!(
        "apiVersion: v1\nkind: Secret\nmetadata: {{name: {name}, namespace: {namespace}}}\nstringData: {data}\n---\n"
    )
}

pub fn route(name: &str, parent: &str, backend: &str, port: u16) -> String {
    format!(
        "apiVersion: gateway.networking.k8s.io/v1\nkind: HTTPRoute\nmetadata: {{name: {name}}}\nspec: {{parentRefs: [{{kind: Service, name: {parent}}}], rules: [{{backendRefs: [{{name: {backend}, port: {port}}}]}}]}}\n---\n"
    )
}

pub fn instance(name: &str, generation: u64) -> Instance {
    Instance {
        name: Name::new("default", name),
        addresses: vec!["10.0.0.7".to_owned()],
        labels: [("app".to_owned(), "web".to_owned())].into(),
        ports: vec![InstancePort {
            name: "http".to_owned(),
            port: 8080,
            protocol: 1,
            health: 1,
            ..Default::default()
        }],
        mesh: 1,
        mesh_port: 4743,
        locality: "eu/a".to_owned(),
        identity: "spiffe://test.mesh/ns/default/sa/web".to_owned(),
        generation,
        ..Default::default()
    }
}
