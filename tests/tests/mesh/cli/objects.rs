//! Selecting, printing, applying and deleting objects.

use maille_tests::cluster::Cluster;
use maille_tests::mesh::{Mesh, object_in, service};
use serde_json::{Value, json};

use super::{expect, expect_error, lines, run, write};

const ROUTE: &str = "
apiVersion: gateway.networking.k8s.io/v1
kind: HTTPRoute
metadata: {name: split}
spec:
  parentRefs: [{kind: Service, name: api}]
  rules: [{backendRefs: [{name: api, port: 80}]}]
";
const SPLIT: &str = "httproute.gateway.networking.k8s.io/split";

/// A Service without a namespace.
fn labelled(name: &str, tier: &str) -> String {
    let mut service = service(name, name, "http");
    service["metadata"] = json!({"name": name, "labels": {"tier": tier}});
    service.to_string()
}

/// Starts a controller and writes three Services and a route to a directory tree.
async fn set_up() -> (Cluster, String) {
    let cluster = Cluster::bootstrap(1).await.unwrap();
    write(&cluster, "shop/api.json", &labelled("api", "back"));
    write(&cluster, "shop/more/db.json", &labelled("db", "back"));
    write(&cluster, "shop/more/notes.txt", "not a manifest");
    write(&cluster, "shop/more/routes/split.yaml", ROUTE);
    write(&cluster, "shop/web.json", &labelled("web", "front"));
    let directory = cluster.path().join("shop").display().to_string();
    (cluster, directory)
}

#[tokio::test(flavor = "multi_thread")]
async fn apply_takes_a_namespace_a_tree_and_a_client_dry_run() {
    let (cluster, shop) = &set_up().await;
    // The route's Service does not exist yet, which only the server's dry run checks.
    let route = format!("-n shop apply -f {shop}/more/routes --no-headers");
    let created = ["HTTPRoute shop split created"];
    expect(cluster, &format!("{route} --dry-run=client"), &created).await;
    expect_error(
        cluster,
        &format!("{route} --dry-run=server"),
        4,
        "split.yaml:6:",
    )
    .await;
    expect_error(cluster, &format!("{route} --dry-run"), 4, "shop/api").await;
    expect(cluster, "get all -A -o name", &[]).await;

    let top = ["service/api", "service/web"];
    expect(cluster, &format!("apply -f {shop} -n shop -o name"), &top).await;
    let all = ["service/api", "service/db", SPLIT, "service/web"];
    let tree = format!("apply -R -f {shop} -n shop --wait 30s -o name");
    expect(cluster, &tree, &all).await;
    expect(cluster, &format!("get -R -f {shop} -n shop -o name"), &all).await;
    expect_error(
        cluster,
        &format!("get -f {shop}"),
        3,
        "web not found in default",
    )
    .await;
    let unchanged = ["HTTPRoute shop split unchanged"];
    expect(cluster, &format!("{route} --dry-run=client"), &unchanged).await;
    let diff = run(cluster, &format!("diff -R -f {shop} -n shop -o json"), 0).await;
    assert!(!diff.stdout.contains("created"), "{diff:#?}");

    let namespaced = write(
        cluster,
        "own.json",
        &service("own", "own", "http").to_string(),
    );
    let mismatch = "namespace `shop` does not match `--namespace bank`";
    expect_error(
        cluster,
        &format!("apply -f {namespaced} -n bank"),
        4,
        mismatch,
    )
    .await;
    expect_error(
        cluster,
        &format!("apply -f {shop} -n Bank"),
        4,
        "invalid --namespace",
    )
    .await;
    // `MeshSettings` are not in a user's namespace.
    let settings = object_in("maille-system", "MeshSettings", "default", &json!({}));
    let settings = write(cluster, "settings.json", &settings);
    run(
        cluster,
        &format!("apply -f {namespaced} -f {settings} -n shop"),
        0,
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn get_selects_and_prints_as_kubectl_does() {
    let (cluster, shop) = &set_up().await;
    run(cluster, &format!("apply -R -f {shop} -n shop"), 0).await;
    let names = "-o jsonpath={.items[*].metadata.name}";
    for (line, expected) in [
        (
            "get svc -l tier=back -o name",
            &["service/api", "service/db"][..],
        ),
        (
            "get svc,routes -l tier!=back -o name",
            &["service/web", SPLIT],
        ),
        ("get svc,services -l tier=front -o name", &["service/web"]),
        (&format!("get svc web api {names}"), &["web api"]),
        (&format!("get svc/db {SPLIT} {names}"), &["db split"]),
        ("get svc api -o jsonpath={.spec.ports[0].port}", &["80"]),
        (
            "get routes --no-headers",
            &["HTTPRoute shop split api api:1 yes"],
        ),
        ("get svc none --ignore-not-found -o json", &[]),
        ("routes svc/api -o jsonpath={[*].route}", &["split"]),
        ("routes service/web -o jsonpath={[*].route}", &[]),
    ] {
        expect(cluster, &format!("-n shop {line}"), expected).await;
    }
    expect(
        cluster,
        "routes shop/api -o jsonpath={[*].route}",
        &["split"],
    )
    .await;

    let tables = lines(&run(cluster, "get svc,routes -n shop", 0).await.stdout);
    assert_eq!(tables[0], "KIND NAMESPACE NAME VIRTUAL IP PORTS HEALTHY");
    let second = "KIND NAMESPACE NAME SERVICES BACKENDS BY RULE RESOLVED";
    assert_eq!(tables[4..6], ["", second]);
    let partial = run(cluster, "get svc api webb -n shop -o name", 3).await;
    assert_eq!(partial.stdout, "service/api\n");
    assert!(
        partial.stderr.contains("did you mean `web`?"),
        "{partial:#?}"
    );
    let status = run(cluster, "-n shop status", 0).await;
    assert!(
        status.stderr.contains("--namespace has no effect"),
        "{status:#?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn delete_has_dry_runs_selectors_and_ignores_missing_objects() {
    let (cluster, shop) = &set_up().await;
    run(cluster, &format!("apply -R -f {shop} -n shop"), 0).await;
    for mode in ["--dry-run", "--dry-run=client", "--dry-run=server"] {
        let line = format!("delete svc/web -n shop -o name {mode}");
        expect(cluster, &line, &["service/web"]).await;
    }
    expect_error(cluster, "delete svc web none -n shop", 3, "shop/none").await;
    expect(cluster, "delete svc none -n shop --ignore-not-found", &[]).await;
    let some = "delete svc web none -n shop --ignore-not-found -o name";
    expect(cluster, some, &["service/web"]).await;
    expect(cluster, "delete svc -l tier=front -n shop", &[]).await;
    expect(
        cluster,
        &format!("delete {SPLIT} -n shop -o name"),
        &[SPLIT],
    )
    .await;
    let back = ["service/api", "service/db"];
    expect(cluster, "delete all -l tier=back -n shop -o name", &back).await;

    run(cluster, &format!("apply -f {shop} -n shop"), 0).await;
    let tree = format!("delete -R -f {shop} -n shop --ignore-not-found -o name");
    expect(cluster, &tree, &["service/api", "service/web"]).await;
    expect(cluster, "get all -A -o name", &[]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn describe_and_explain_show_objects_and_fields() {
    let (cluster, shop) = &set_up().await;
    run(cluster, &format!("apply -R -f {shop} -n shop"), 0).await;
    for (line, expected) in [
        (
            "describe svc we -n shop",
            &[
                "Name: web",
                "Labels: tier=front",
                "Sync: synced",
                "Spec:",
                "app: web",
            ][..],
        ),
        (
            "describe route/split -n shop",
            &["Status:", "reason: ResolvedRefs"],
        ),
        (
            "explain svc",
            &["KIND: Service", "spec <object> -required-"],
        ),
        (
            "explain httproute.spec.rules.backendRefs",
            &[
                "FIELD: backendRefs <list of object>",
                "port <port> -required-",
            ],
        ),
        ("explain tp --recursive", &["connectTimeout <duration>"]),
        (
            "explain settings.spec.dns.ttl -o jsonpath={.default}",
            &["5s"],
        ),
    ] {
        let found = lines(&run(cluster, line, 0).await.stdout);
        for expected in expected {
            assert!(
                found.iter().any(|actual| actual == expected),
                "{expected}: {found:#?}"
            );
        }
    }
    expect_error(cluster, "describe svc none -n shop", 3, "not found").await;
    expect_error(
        cluster,
        "explain svc.spec.prots",
        3,
        "did you mean `ports`?",
    )
    .await;
    expect_error(cluster, "explain servcie", 4, "did you mean `service`?").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn get_shows_registered_workloads_and_default_settings() {
    let mut mesh = Mesh::start("http", &["api"]).await.unwrap();
    let listener = mesh.add_service("api", "api").await.unwrap();
    let cluster = &mesh.cluster;
    // Only `caller` has a Workload object.
    let both = ["workload.maille.dev/api", "workload.maille.dev/caller"];
    expect(cluster, "get workloads -n shop -o name", &both).await;
    expect(cluster, "get workloads -A -l app=api -o name", &both[..1]).await;
    expect(cluster, "get workloads -o name", &[]).await;
    let row = "Workload shop api 127.0.0.1 yes spiffe://mesh.test/ns/shop/sa/api api healthy";
    expect(cluster, "get workload api -n shop --no-headers", &[row]).await;
    expect(cluster, "delete workloads -n shop -l app=api", &[]).await;
    let stored = "get all -A -o jsonpath={.items[*].kind}";
    expect(cluster, stored, &["Service Workload"]).await;

    let effective = async || {
        let line = "get meshsettings default -o jsonpath={.status.effective}";
        serde_json::from_str::<Value>(&run(cluster, line, 0).await.stdout).unwrap()
    };
    let defaults = effective().await;
    assert_eq!(defaults["mtls"]["mode"], "Permissive");
    assert_eq!(defaults["mtls"]["port"], "Application");
    assert_eq!(defaults["defaultAuthorization"], "Allow");
    assert_eq!(defaults["defaults"]["connectTimeout"], "1s");
    assert_eq!(defaults["dns"]["ttl"], "5s");

    // Applying the implicit objects changes nothing that is in effect.
    let export = run(cluster, "get workloads,meshsettings -A -o yaml", 0).await;
    mesh.apply(&export.stdout).await.unwrap();
    assert_eq!(effective().await, defaults);
    maille_tests::mesh::await_ok(listener).await.unwrap();

    let spec = json!({"dns": {"ttl": "9s"}});
    let settings = object_in("maille-system", "MeshSettings", "default", &spec);
    mesh.apply(&settings).await.unwrap();
    let changed = effective().await;
    assert_eq!(changed["dns"]["ttl"], "9s");
    assert_eq!(changed["mtls"], defaults["mtls"]);
}
