//! The everyday operations of a team, in the order in which they run.

use anyhow::Context;
use maille_tests::binaries::repository;
use maille_tests::kubernetes::Kubernetes;
use serde_json::{Value, json};

use Action::{Helm, OnPolicy, Shell};

/// Shell functions for the operations. `$team` is the namespace.
const PRELUDE: &str = r#"
k() { kubectl -n "$team" "$@"; }
pod() { k run "$1" --image=localhost/busybox:1 --labels="app=$1,team=$team" "${@:2}" \
    --overrides='{"spec": {"terminationGracePeriodSeconds": 1}}' --command -- sleep 9999; }
object() { printf 'apiVersion: %s\nkind: %s\nmetadata: {name: %s}\n%s\n' "$@" | k apply -f -; }
policy() { object maille.dev/v1alpha1 AuthorizationPolicy "$1" \
    "spec: {targetRef: {name: db}, rules: [{from: [{namespaces: [$2]}]}]}"; }
route() { object gateway.networking.k8s.io/v1 HTTPRoute "$1" \
    "spec: {parentRefs: [$2], rules: [{backendRefs: [{name: db, port: 80}]}]}"; }
"#;

pub(super) enum Action {
    Shell(&'static str),
    /// A script that only a meshed team runs, because only that team has policies.
    OnPolicy(&'static str),
    /// An action of Helm, and the release.
    Helm(&'static str, &'static str),
}

#[rustfmt::skip]
pub(super) const OPERATIONS: &[(&str, Action)] = &[
    ("Install a chart", Helm("install", "new")),
    ("Upgrade a chart", Helm("upgrade", "app")),
    ("Roll back a chart", Helm("rollback", "app")),
    ("Restart a Deployment", Shell("k rollout restart deployment app")),
    ("Try a selector in a dry run", Shell("k set selector service db app=x --dry-run=server")),
    ("Set a failover label", Shell("k label pod db role=primary")),
    ("Switch a Service", Shell("k set selector service db role=primary")),
    ("Annotate a Service for another mesh", Shell("k annotate service db retry.linkerd.io/http=5xx")),
    ("Change a pod's image", Shell("k set image pod/db db=localhost/busybox:2 --dry-run=server")),
    ("Create an EndpointSlice", Shell("object discovery.k8s.io/v1 EndpointSlice s 'addressType: IPv4'")),
    ("Create a route for a Service", Shell("route a '{group: \"\", kind: Service, name: db}'")),
    ("Create a route for another Gateway", Shell("route b '{name: other-vendor}'")),
    ("Delete a route", Shell("k delete httproute a")),
    ("Create an Ingress", Shell("k create ingress web --rule=web.test/=db:80")),
    ("Create a meshed pod", Shell("pod new --dry-run=server")),
    ("Create a pod that opts out", Shell("pod new --dry-run=server --annotations=maille.dev/inject=disabled")),
    ("Create an object of Maille's kinds", OnPolicy("policy new front")),
    ("Change the `spec` of such an object", OnPolicy("policy db back")),
    ("Write an unchanged policy", OnPolicy("k patch authorizationpolicy db --type=merge -p '{}'")),
    ("Label a policy", OnPolicy("k label authorizationpolicy db owner=storage")),
    ("Delete a Service", Shell("k delete service db")),
    ("Delete a policy in the foreground", OnPolicy("k delete authorizationpolicy db --cascade=foreground --timeout=90s")),
    ("Turn injection off", Shell("k label namespace $team maille.dev/inject=disabled --overwrite && pod new --dry-run=server")),
    ("Uninstall a chart", Helm("uninstall", "app")),
    ("Drain a node", Shell("k drain node1 --pod-selector=team=$team --force --delete-emptydir-data --timeout=90s")),
    ("Delete a namespace", Shell("k delete namespace $team --timeout=120s")),
];

/// A namespace with a database and a Helm release.
pub(super) struct Team<'a> {
    pub(super) cluster: &'a Kubernetes,
    pub(super) namespace: String,
    pub(super) is_meshed: bool,
}

impl Team<'_> {
    pub(super) async fn deploy(&self) -> anyhow::Result<()> {
        let client = self.cluster.client().await?;
        crate::injection::create_namespace(&client, &self.namespace, json!({})).await?;
        self.shell("k create service clusterip db --tcp=80:8080")
            .await?;
        if self.is_meshed {
            self.shell("k label namespace $team maille.dev/inject=enabled; policy db front")
                .await?;
        }
        self.helm("install", "app").await?;
        self.shell("pod db; k wait --for=condition=Ready pod/db --timeout=200s")
            .await
    }

    pub(super) async fn perform(&self, action: &Action) -> anyhow::Result<()> {
        match action {
            OnPolicy(_) if !self.is_meshed => Ok(()),
            Shell(script) | OnPolicy(script) => self.shell(script).await,
            Helm(action, release) => self.helm(action, release).await,
        }
    }

    async fn shell(&self, script: &str) -> anyhow::Result<()> {
        let script = format!("team={}{PRELUDE}{script}", self.namespace);
        self.cluster.run_as_user(&script).await.map(drop)
    }

    /// The release `app` of a meshed team has a policy, whose spec never changes.
    async fn helm(&self, action: &str, release: &str) -> anyhow::Result<()> {
        let policy = self.is_meshed && release == "app";
        let mut arguments = json!({"name": release, "config_namespace": self.namespace});
        let values = match action {
            "install" => json!({"policy": policy}),
            "upgrade" => json!({"policy": policy, "version": "two", "port": 8081}),
            _ => Value::Null,
        };
        if !values.is_null() {
            arguments["values"] = values;
            arguments["namespace"] = json!(self.namespace);
            arguments["chart"] = json!(repository("tests/fixtures/charts/application"));
        }
        let result = self.cluster.helm(action, arguments).await;
        result.map(drop).with_context(|| format!("helm {action}"))
    }
}
