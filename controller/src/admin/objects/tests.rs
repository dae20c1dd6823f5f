//! Tests of the apply, get and delete RPCs.
#![allow(clippy::unwrap_used)]

mod detachments;
mod editors;
mod many_errors;
mod mixed_files;
mod preconditions;

use std::time::Duration;

use prost::Message;
use tonic::Code;
use xds_api::generated::google::rpc;

use super::*;
use controller_core::consensus::testing::FakeConsensus;
use controller_model::testing::{instance, route, service};
use controller_model::{Command, Proposal};

#[derive(Debug)]
struct FakeReader(Arc<FakeConsensus>);

impl StateReader for FakeReader {
    fn read(&self, _: api::Consistency) -> BoxFuture<'static, Result<StateRead, ConsensusError>> {
        let view = StateRead {
            state: self.0.current(),
            age: Duration::from_millis(3),
        };
        Box::pin(async move { Ok(view) })
    }
}

struct Fixture {
    consensus: Arc<FakeConsensus>,
    objects: MeshObjects,
    principal: Principal,
}

impl Fixture {
    fn new() -> Self {
        Self::at_level(xds_api::node::LEVEL)
    }

    fn at_level(level: u32) -> Self {
        let consensus = FakeConsensus::at_level(level);
        let objects = MeshObjects::new(
            consensus.clone(),
            Arc::new(FakeReader(consensus.clone())),
            "c1",
        );
        Self {
            consensus,
            objects,
            principal: Principal::named("spiffe://mesh.local/admin/ann"),
        }
    }

    async fn apply(&self, text: &str) -> Result<api::ApplyResponse, Status> {
        self.request(text, "", 0, false).await
    }

    async fn request(
        &self,
        text: &str,
        client: &str,
        sequence: u64,
        dry_run: bool,
    ) -> Result<api::ApplyResponse, Status> {
        let document = api::Document {
            file: "mesh.yaml".to_owned(),
            text: text.to_owned(),
        };
        let request = api::ApplyRequest {
            documents: vec![document],
            dry_run,
            client: client.to_owned(),
            sequence,
            ..Default::default()
        };
        self.objects.apply(&self.principal, request).await
    }

    async fn delete(&self, kind: &str, name: &str) -> Result<api::DeleteResponse, Status> {
        let request = api::DeleteRequest {
            kind: kind.to_owned(),
            name: name.to_owned(),
            ..api::DeleteRequest::default()
        };
        self.objects.delete(&self.principal, request).await
    }

    async fn get(&self, kind: &str, name: &str) -> Result<api::GetResponse, Status> {
        let request = api::GetRequest {
            kind: kind.to_owned(),
            name: name.to_owned(),
            ..api::GetRequest::default()
        };
        self.objects.get(request).await
    }
}

fn outcomes(results: &[api::ObjectResult]) -> Vec<String> {
    let render = |result: &api::ObjectResult| {
        format!("{}/{} {:?}", result.kind, result.name, result.outcome())
    };
    results.iter().map(render).collect()
}

fn error_text(status: &Status) -> String {
    let details = rpc::Status::decode(status.details()).unwrap();
    let problems = api::Problems::decode(details.details[0].value.clone())
        .unwrap()
        .problems;
    let render = |problem: &api::Problem| {
        format!(
            "{}:{}:{}: {}: {}",
            problem.file, problem.line, problem.column, problem.path, problem.message
        )
    };
    let lines = problems.iter().map(render);
    std::iter::once(status.message().to_owned())
        .chain(lines)
        .collect::<Vec<_>>()
        .join("\n")
}

#[tokio::test]
async fn idempotency_keys_are_scoped_to_the_principal() {
    let mut fixture = Fixture::new();
    let first = fixture.request(&service("web"), "cli", 1, false).await;
    first.unwrap();
    let ann = std::mem::replace(&mut fixture.principal, Principal::named("ben"));
    let last = fixture
        .request(&service("api"), "cli", u64::MAX, false)
        .await;
    last.unwrap();
    fixture.principal = ann;
    let second = fixture.request(&service("db"), "cli", 2, false).await;
    second.unwrap();
}

#[tokio::test]
async fn documents_are_applied_atomically_at_one_index() {
    let fixture = Fixture::new();
    let text = service("web") + &service("api") + &route("split", "web", "api", 80);
    let response = fixture.apply(&text).await.unwrap();
    assert_eq!(
        outcomes(&response.results),
        [
            "Service/web Created",
            "Service/api Created",
            "HTTPRoute/split Created"
        ]
    );
    assert_eq!(response.index, fixture.consensus.current().mesh().index());

    let error = fixture
        .apply(&(service("more") + &route("wrong", "web", "apo", 81)))
        .await
        .unwrap_err();
    assert_eq!(error.code(), Code::InvalidArgument);
    let message = error_text(&error);
    insta::assert_snapshot!(message);
    assert_eq!(
        fixture.consensus.current().mesh().services().len(),
        2,
        "a rejected apply writes nothing"
    );
}

#[tokio::test]
async fn invalid_documents_report_every_position() {
    let fixture = Fixture::new();
    let writes = fixture.consensus.writes().len();
    let error = fixture
        .apply(&(service("web").replace("port: 80", "prot: 80") + &route("r", "web", "web", 0)))
        .await
        .unwrap_err();
    let message = error_text(&error);
    insta::assert_snapshot!(message);
    let empty = fixture.apply("# nothing\n").await.unwrap_err();
    assert_eq!(empty.code(), Code::InvalidArgument);
    assert_eq!(
        fixture.consensus.writes().len(),
        writes,
        "invalid input adds no log entry"
    );
}

#[tokio::test]
async fn oversized_write_is_rejected_with_its_size_and_advice() {
    let fixture = Fixture::new();
    let writes = fixture.consensus.writes().len();
    let note = "x".repeat(220 << 10);
    let large = |number: usize| {
        let name = format!("web-{number}");
        let annotated = format!("{{name: {name}, annotations: {{note: {note}}}}}");
        service(&name).replace(&format!("{{name: {name}}}"), &annotated)
    };
    let text: String = (0..40).map(large).collect();
    for dry_run in [true, false] {
        let error = fixture.request(&text, "", 0, dry_run).await.unwrap_err();
        assert_eq!(error.code(), Code::InvalidArgument);
        let message = error.message();
        assert!(
            message.contains("limited to 8388608") && message.contains("in parts"),
            "{message}"
        );
    }
    assert_eq!(fixture.consensus.writes().len(), writes);
}

#[tokio::test]
async fn dry_run_reports_results_and_writes_nothing() {
    let fixture = Fixture::new();
    let response = fixture
        .request(&service("web"), "cli", 1, true)
        .await
        .unwrap();
    assert_eq!(outcomes(&response.results), ["Service/web Created"]);
    assert!(fixture.consensus.current().mesh().services().is_empty());
    assert_eq!(response.index, 2);
}

#[tokio::test]
async fn dry_run_returns_the_same_warnings_as_the_write() {
    let fixture = Fixture::new();
    let policy = "apiVersion: maille.dev/v1alpha1\nkind: AuthorizationPolicy\nmetadata: {name: p}\nspec: {targetRef: {name: web}, rules: [{}]}\n";
    let text = service("web") + policy;
    let dry_run = fixture.request(&text, "cli", 1, true).await.unwrap();
    let message = dry_run.warnings.join("\n");
    assert!(message.contains("selects no workloads"), "{message}");
    let written = fixture.request(&text, "cli", 1, false).await.unwrap();
    assert_eq!(written.warnings, dry_run.warnings);
}

#[tokio::test]
async fn a_write_that_is_sent_twice_is_applied_once() {
    let fixture = Fixture::new();
    let first = fixture
        .request(&service("web"), "cli", 1, false)
        .await
        .unwrap();
    fixture.delete("svc", "web").await.unwrap();
    let again = fixture
        .request(&service("web"), "cli", 1, false)
        .await
        .unwrap();
    assert_eq!(first, again);
    assert!(fixture.consensus.current().mesh().services().is_empty());
}

#[tokio::test]
async fn objects_are_deleted_by_reference_and_by_document() {
    let fixture = Fixture::new();
    let text = service("web") + &route("split", "web", "web", 80);
    fixture.apply(&text).await.unwrap();
    let error = fixture.delete("services", "web").await.unwrap_err();
    assert!(
        error_text(&error).contains("HTTPRoute default/split still refers to Service default/web"),
        "{}",
        error_text(&error)
    );
    assert_eq!(
        fixture
            .delete("service", "nothing")
            .await
            .unwrap_err()
            .code(),
        Code::NotFound
    );
    assert_eq!(
        fixture.delete("servicce", "web").await.unwrap_err().code(),
        Code::InvalidArgument
    );
    let document = api::Document {
        file: "mesh.yaml".to_owned(),
        text,
    };
    let request = api::DeleteRequest {
        documents: vec![document],
        ..api::DeleteRequest::default()
    };
    let response = fixture
        .objects
        .delete(&fixture.principal, request)
        .await
        .unwrap();
    assert_eq!(
        outcomes(&response.results),
        ["Service/web Deleted", "HTTPRoute/split Deleted"]
    );
}

#[tokio::test]
async fn get_output_has_a_status_and_can_be_reapplied() {
    let fixture = Fixture::new();
    let header = "apiVersion: maille.dev/v1alpha1\nkind: ";
    let grpc_route = "apiVersion: gateway.networking.k8s.io/v1\nkind: GRPCRoute\nmetadata: {name: calls, namespace: desk}\nspec: {parentRefs: [{kind: Service, name: web, namespace: default, port: 80}], rules: [{matches: [{method: {service: a.B}}], backendRefs: [{name: web, namespace: default, port: 80, weight: 3}]}, {}]}\n---\n";
    let text = service("web")
        + &route("split", "web", "web", 80)
        + grpc_route
        + &format!(
            "{header}Workload\nmetadata: {{name: web-1, labels: {{team: a}}}}\nspec: {{}}\n---\n"
        )
        + &format!(
            "{header}AuthorizationPolicy\nmetadata: {{name: only-b}}\nspec: {{targetRef: {{kind: Service, name: web}}, rules: [{{from: [{{namespaces: [b]}}]}}]}}\n---\n"
        )
        + &format!(
            "{header}TrafficPolicy\nmetadata: {{name: web}}\nspec: {{targetRef: {{kind: Service, name: web}}, timeout: 1500ms, retries: {{attempts: 2}}}}\n---\n"
        )
        + &format!(
            "{header}MeshSettings\nmetadata: {{name: default}}\nspec: {{mtls: {{mode: Strict}}}}\n"
        );
    fixture.apply(&text).await.unwrap();
    let register = Proposal {
        author: "test".to_owned(),
        client: String::new(),
        sequence: 0,
        time_millis: 0,
        command: Command::Register(instance("web-1", 1)),
    };
    fixture.consensus.apply(&register).into_result().unwrap();
    let everything = api::GetRequest {
        kind: "all".to_owned(),
        all_namespaces: true,
        ..api::GetRequest::default()
    };
    let response = fixture.objects.get(everything).await.unwrap();
    let lines = response.objects.iter().map(|object| {
        let cells: Vec<String> = object
            .columns
            .iter()
            .zip(&object.cells)
            .map(|(column, cell)| format!("{column}={cell}"))
            .collect();
        let json: serde_json::Value = serde_json::from_str(&object.json).unwrap();
        let status = serde_json::to_string_pretty(&json["status"]).unwrap();
        format!(
            "{} {}/{} [{}] {status}",
            object.kind,
            object.namespace,
            object.name,
            cells.join("; ")
        )
    });
    let message = lines.collect::<Vec<_>>().join("\n");
    insta::assert_snapshot!(message);

    let texts: Vec<&str> = response
        .objects
        .iter()
        .map(|object| object.json.as_str())
        .collect();
    let again = fixture.apply(&texts.join("\n---\n")).await.unwrap();
    assert!(
        again
            .results
            .iter()
            .all(|result| result.outcome() == api::object_result::Outcome::Unchanged)
    );
    assert_eq!(response.state.unwrap().age_millis, 3);
}

#[tokio::test]
async fn get_accepts_kind_aliases() {
    let fixture = Fixture::new();
    fixture
        .apply(&(service("web") + &service("api")))
        .await
        .unwrap();
    for (kind, name, count) in [
        ("svc", "", 2),
        ("Services", "web", 1),
        ("service", "none", 0),
        ("all", "api", 1),
    ] {
        assert_eq!(
            fixture.get(kind, name).await.unwrap().objects.len(),
            count,
            "{kind} {name}"
        );
    }
    let unknown = fixture.get("pods", "").await.unwrap_err();
    assert!(
        unknown.message().contains("unknown kind `pods`"),
        "{unknown:?}"
    );
}

#[tokio::test]
async fn a_skipped_service_with_a_stored_version_is_reported_and_can_be_deleted() {
    let web = |spec| format!("{{apiVersion: v1, kind: Service, metadata: {{name: web}}, {spec}}}");
    let alias = web("spec: {type: ExternalName, externalName: example.com}");
    let fixture = Fixture::new();
    let delete = async || {
        let request = api::DeleteRequest {
            documents: vec![api::Document {
                file: "mesh.yaml".to_owned(),
                text: alias.clone(),
            }],
            ..api::DeleteRequest::default()
        };
        let response = fixture.objects.delete(&fixture.principal, request).await;
        outcomes(&response.unwrap().results)
    };
    assert_eq!(fixture.apply(&alias).await.unwrap().warnings.len(), 1);
    assert!(delete().await.is_empty());

    fixture
        .apply(&web("spec: {ports: [{port: 80}]}"))
        .await
        .unwrap();
    let warnings = fixture.apply(&alias).await.unwrap().warnings;
    let expected = "the stored version of the skipped Service default/web stays in effect";
    assert!(
        warnings.last().unwrap().starts_with(expected),
        "{warnings:?}"
    );
    assert_eq!(delete().await, ["Service/web Deleted"]);
}

#[tokio::test]
async fn a_wrong_section_name_is_reported_with_the_names_of_the_ports() {
    let text = "
{apiVersion: v1, kind: Service, metadata: {name: web}, spec: {ports: [{name: http, port: 80}]}}
---
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: web}
spec: {parentRefs: [{kind: Service, name: web, sectionName: htp}]}
";
    let status = Fixture::new().apply(text).await.unwrap_err();
    let expected = "sectionName: Service default/web has no such port; it has `http` (80)";
    assert!(status.message().ends_with(expected), "{status}");
}

#[tokio::test]
async fn an_exported_secret_has_no_key_and_keeps_the_stored_one() {
    use controller_model::testing::{puts, tls_secret};

    let fixture = Fixture::new();
    fixture.consensus.write(puts(&tls_secret("default", "tls")));
    let listed = fixture.get("secret", "tls").await.unwrap();
    assert!(!format!("{listed:?}").contains("placeholder"));
    let (exported, before) = (&listed.objects[0].json, fixture.consensus.current());
    fixture.apply(exported).await.unwrap();
    let after = fixture.consensus.current();
    assert_eq!(after.mesh().secrets(), before.mesh().secrets());
    let renamed = exported.replace(r#""name":"tls""#, r#""name":"copy""#);
    let rejected = fixture.apply(&renamed).await.unwrap_err();
    assert!(rejected.message().contains("`tls.key` is missing"));
}
