//! Faults, JWTs, rate limits and egress, written with kubectl. Each is accepted in its status, and
//! `maille tap` shows its effect on the applications of `traffic`.

use anyhow::ensure;
use maille_tests::check::Checker;
use maille_tests::issuer::UNUSED_JWKS;
use maille_tests::kubernetes::{Crds, Kubernetes};
use maille_tests::mesh::object_in;
use maille_tests::{subset, wait};
use serde_json::{Value, json};

use crate::sync::SETTLE_TIMEOUT;
use crate::traffic::{NAMESPACE, run};

/// The name of every object.
const NAME: &str = "example";

pub(crate) async fn check_policies_take_effect(cluster: &Kubernetes) -> anyhow::Result<()> {
    cluster.install_crds(Crds::GatewayApi).await?;
    let target = json!({"kind": "Service", "name": "api"});
    let abort = json!({"percent": 100, "httpStatus": 418});
    let issuer = json!({"issuer": "shop", "audiences": ["api"], "jwks": UNUSED_JWKS});
    let hourly = json!({"requests": 1, "unit": "Hour"});
    for (kind, spec, filter, reason) in [
        (
            "FaultPolicy",
            json!({"targetRef": target, "abort": abort}),
            "deploy/caller --status=418",
            "fault",
        ),
        (
            "JWTPolicy",
            json!({"targetRef": target, "issuers": [issuer]}),
            "deploy/api --status=401",
            "unauthenticated",
        ),
        (
            "RateLimitPolicy",
            json!({"targetRef": target, "scope": "Mesh", "total": hourly}),
            "deploy/api --status=429",
            "rate_limited",
        ),
    ] {
        create(cluster, kind, &spec, "/status/conditions").await?;
        let output = run(cluster, &format!("tap {filter} --limit=1 --duration=30s")).await?;
        ensure!(output.contains(reason), "{kind}: no {reason} in\n{output}");
        cluster
            .kubectl(&["-n", NAMESPACE, "delete", kind, NAME])
            .await?;
    }
    check_bypass_is_reported(cluster).await?;
    check_detachment_is_reported(cluster).await?;
    check_older_policy_stays(cluster, &issuer).await?;

    let service = json!({"hosts": ["pay.test"], "ports": [{"port": 80, "appProtocol": "http"}]});
    create(cluster, "ExternalService", &service, "/status/conditions").await?;
    let tls = json!({
        "targetRefs": [{"group": "maille.dev", "kind": "ExternalService", "name": NAME}],
        "validation": {"hostname": "pay.test", "wellKnownCACertificates": "System"},
    });
    create(
        cluster,
        "BackendTLSPolicy",
        &tls,
        "/status/ancestors/0/conditions",
    )
    .await
}

/// Checks kubectl's warning and the status of a second policy, which is the first by name.
async fn check_older_policy_stays(cluster: &Kubernetes, issuer: &Value) -> anyhow::Result<()> {
    let spec = json!({"selector": {"matchLabels": {"app": NAME}}, "issuers": [issuer]});
    create(cluster, "JWTPolicy", &spec, "/status/conditions").await?;
    let rival = object_in(NAMESPACE, "JWTPolicy", "dev", &spec);
    let delete = [
        "-n",
        NAMESPACE,
        "delete",
        "jwtpolicy",
        "dev",
        "--ignore-not-found",
    ];
    // Within the same second, the name decides.
    wait::until_slow("a newer policy loses", SETTLE_TIMEOUT, async || {
        cluster.kubectl(&delete).await?;
        let warnings = cluster.apply_with_warnings(&rival).await?;
        let expected = format!("{NAMESPACE}/{NAME} has the same target as");
        ensure!(warnings.contains(&expected), "{warnings}");
        anyhow::Ok(())
    })
    .await?;
    wait::until_slow("only the newer is conflicted", SETTLE_TIMEOUT, async || {
        for (name, expected) in [("dev", "Conflicted"), (NAME, "Accepted")] {
            let path = "-o=jsonpath={.status.conditions[?(@.type==\"Accepted\")].reason}";
            let get = ["-n", NAMESPACE, "get", "jwtpolicy", name, path];
            let reason = cluster.kubectl(&get).await?;
            ensure!(reason.trim() == expected, "{name}: {reason}");
        }
        anyhow::Ok(())
    })
    .await?;
    let delete = ["-n", NAMESPACE, "delete", "jwtpolicy", "dev", NAME];
    cluster.kubectl(&delete).await.map(drop)
}

/// Checks kubectl's warning and the route's condition for a backend that a policy cannot reach.
async fn check_bypass_is_reported(cluster: &Kubernetes) -> anyhow::Result<()> {
    let mut limit = json!({"targetRef": {"name": "api"}, "total": {"requests": 100_000}});
    create(cluster, "RateLimitPolicy", &limit, "/status/conditions").await?;
    let external = json!({"hosts": ["api.test"], "ports": [{"port": 80, "appProtocol": "http"}]});
    let backend =
        json!({"group": "maille.dev", "kind": "ExternalService", "name": NAME, "port": 80});
    let route = json!({
        "parentRefs": [{"group": "", "kind": "Service", "name": "api"}],
        "rules": [{"backendRefs": [backend]}],
    });
    let objects = [("ExternalService", external), ("HTTPRoute", route)];
    let objects = objects.map(|(kind, spec)| object_in(NAMESPACE, kind, NAME, &spec));
    // The webhook's controller may lack the policy or the backend for a moment.
    wait::until_slow("kubectl warns of the bypass", SETTLE_TIMEOUT, async || {
        cluster
            .kubectl(&[
                "-n",
                NAMESPACE,
                "delete",
                "httproute",
                NAME,
                "--ignore-not-found",
            ])
            .await?;
        let warnings = cluster
            .apply_with_warnings(&objects.join("\n---\n"))
            .await?;
        ensure!(warnings.contains("protects to port 80"), "{warnings}");
        Ok(())
    })
    .await?;
    let await_condition = async |is_bypassed: bool| {
        wait::until_slow("the route has its status", SETTLE_TIMEOUT, async || {
            let get = ["-n", NAMESPACE, "get", "httproute", NAME, "-o", "json"];
            let route = cluster.kubectl(&get).await?;
            ensure!(route.contains("PolicyBypassed") == is_bypassed, "{route}");
            anyhow::Ok(())
        })
        .await
    };
    await_condition(true).await?;
    limit["routedBackends"] = json!("EnforceWherePossible");
    create(cluster, "RateLimitPolicy", &limit, "/status/conditions").await?;
    await_condition(false).await?;
    let delete = [
        "-n",
        NAMESPACE,
        "delete",
        "httproute,externalservice,ratelimitpolicy",
        NAME,
    ];
    cluster.kubectl(&delete).await.map(drop)
}

/// Checks kubectl's warnings about the edits that take a policy's target away, and that a rule with
/// an unsupported filter keeps its policy.
async fn check_detachment_is_reported(cluster: &Kubernetes) -> anyhow::Result<()> {
    let other = json!({"group": "example.com", "kind": "Filter", "name": "one"});
    let filters = json!([{"type": "ExtensionRef", "extensionRef": other}]);
    let backends = json!([{"name": "api", "port": 80}]);
    let route = json!({
        "parentRefs": [{"group": "", "kind": "Service", "name": NAME}],
        "rules": [{"name": "all", "filters": filters, "backendRefs": backends}],
    });
    cluster
        .apply(&object_in(NAMESPACE, "HTTPRoute", NAME, &route))
        .await?;
    let issuer = json!({"issuer": "shop", "audiences": ["api"], "jwks": UNUSED_JWKS});
    let target = json!({"kind": "HTTPRoute", "name": NAME, "sectionName": "all"});
    let policy = json!({"targetRef": target, "issuers": [issuer]});
    create(cluster, "JWTPolicy", &policy, "/status/conditions").await?;
    run(
        cluster,
        "tap deploy/api --status=401 --limit=1 --duration=30s",
    )
    .await?;
    let rename = r#"[{"op":"replace","path":"/spec/rules/0/name","value":"other"}]"#;
    let relabel = r#"[{"op":"add","path":"/spec/template/metadata/labels/track","value":"next"}]"#;
    for (line, expected) in [
        (
            &*format!("patch httproute {NAME} --type=json -p {rename}"),
            "loses its target",
        ),
        (&*format!("delete httproute {NAME}"), "loses its target"),
        ("delete service api", "no longer protects"),
        ("set selector service api app=other", "no longer protects"),
        (
            "label pods -l app=api --overwrite app=other",
            "no longer protects",
        ),
        ("label pods -l app=api team=other", ""),
        (
            &*format!("patch deployment api --type=json -p {relabel}"),
            "",
        ),
    ] {
        let mut words: Vec<&str> = line.split(' ').collect();
        words.extend(["-n", NAMESPACE, "--dry-run=server", "--warnings-as-errors"]);
        // A warning is dropped when a busy controller misses its deadline.
        wait::until_slow(line, SETTLE_TIMEOUT, async || {
            let error = cluster
                .kubectl(&words)
                .await
                .err()
                .map(|it| format!("{it:#}"));
            let warning = format!("JWTPolicy {NAMESPACE}/{NAME} {expected}");
            let is_expected = error
                .as_ref()
                .map_or(expected.is_empty(), |it| it.contains(&warning));
            wait::ensure(is_expected, format!("{error:?}"))
        })
        .await?;
    }
    let delete = async |kind| {
        cluster
            .kubectl(&["-n", NAMESPACE, "delete", kind, NAME])
            .await
    };
    delete("httproute").await?;
    let checker = Checker::for_kubernetes(cluster).with_args(&["--wait=0s"]);
    let warning = format!("JWTPolicy {NAMESPACE}/{NAME} loses its target");
    checker
        .warns("policies-attached", &[&warning, "kubectl delete events"])
        .await?;
    delete("jwtpolicy").await?;
    checker.passes("policies-attached").await.map(drop)
}

/// Creates an object, and waits until the conditions at the JSON pointer `conditions` accept it.
async fn create(
    cluster: &Kubernetes,
    kind: &str,
    spec: &Value,
    conditions: &str,
) -> anyhow::Result<()> {
    cluster
        .apply(&object_in(NAMESPACE, kind, NAME, spec))
        .await?;
    let accepted = json!({"type": "Accepted", "status": "True"});
    wait::until_slow(
        &format!("the {kind} is accepted"),
        SETTLE_TIMEOUT,
        async || {
            let get = ["-n", NAMESPACE, "get", kind, NAME, "-o", "json"];
            let object: Value = serde_json::from_str(&cluster.kubectl(&get).await?)?;
            let found = object
                .pointer(conditions)
                .and_then(|all| subset::find(all, &accepted));
            ensure!(found.is_some(), "{object}");
            anyhow::Ok(())
        },
    )
    .await
}
