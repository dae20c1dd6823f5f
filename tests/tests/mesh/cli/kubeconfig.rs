//! The credentials of a kubeconfig, and `proxy --pod KIND/NAME`.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use maille_tests::binaries::Binaries;
use maille_tests::process::{self, ProcessOutput};
use rustls_pki_types::{CertificateDer, pem::PemObject};
use serde_json::{Value, json};

use super::api_server::{ApiServer, RecordedRequest};

/// A self-signed X.509 version 1 certificate that is used nowhere else. rcgen cannot create one;
/// `openssl x509 -req -signkey` of OpenSSL 3.0 does.
const V1_CERTIFICATE: &str = "\
-----BEGIN CERTIFICATE-----
MIIBTzCB9QIUKCNiaQunUSCfff+9SY48VNdsEkcwCgYIKoZIzj0EAwIwKTEOMAwG
A1UEAwwFYWRtaW4xFzAVBgNVBAoMDnN5c3RlbTptYXN0ZXJzMCAXDTI2MTIyNjA0
NTMxOFoYDzIxMjYxMjAyMDQ1MzE4WjApMQ4wDAYDVQQDDAVhZG1pbjEXMBUGA1UE
CgwOc3lzdGVtOm1hc3RlcnMwWTATBgcqhkjOPQIBBggqhkjOPQMBBwNCAASIsQAW
X+a+wR0HKiISbf8dYYs8Qhc+sZh6IVQRVNUgCEqmziuuY2q82FIKMbtBhn6ef5yx
Fno8WQDXhMp9b2wOMAoGCCqGSM49BAMCA0kAMEYCIQC9HdHOoB62Mekh0T7yxIks
GecqM0O0WJKrOAGjuAnAZgIhAJ3bToZUeB5JDbQGycZ4gk5bxZVUgiF+QPqDu64c
OUfn
-----END CERTIFICATE-----
";
const V1_KEY: &str = "\
-----BEGIN EC PRIVATE KEY-----
MHcCAQEEIHswW8f8n8g9iaHD68+LntSJjxlYiRjHcpJu8B2vLsc5oAoGCCqGSM49
AwEHoUQDQgAEiLEAFl/mvsEdByoiEm3/HWGLPEIXPrGYeiFUEVTVIAhKps4rrmNq
vNhSCjG7QYZ+nn+csRZ6PFkA14TKfW9sDg==
-----END EC PRIVATE KEY-----
";

const STATUS: &str = "proxy --pod deploy/api status";

/// The outcome of one command.
#[derive(Debug)]
struct Run {
    finished: ProcessOutput,
    requests: Vec<RecordedRequest>,
    plugin_runs: usize,
}

/// Runs a command as a kubeconfig's `user`, against a cluster with the Deployment `shop/api`.
async fn run(line: &str, mut user: Value) -> Run {
    let pod = |name: &str, annotations: Value, ready: &str| {
        let conditions = json!([{"type": "Ready", "status": ready}]);
        let status = json!({"phase": "Running", "conditions": conditions});
        json!({"metadata": {"name": name, "annotations": annotations}, "status": status})
    };
    let meshed = json!({"maille.dev/injected": "true"});
    let expression = json!({"key": "track", "operator": "NotIn", "values": ["a", "b"]});
    let selector = json!({"matchLabels": {"app": "api"}, "matchExpressions": [expression]});
    let objects = json!({
        "/apis/apps/v1/namespaces/shop/deployments/api": {"spec": {"selector": selector}},
        "/apis/apps/v1/namespaces/shop/deployments/busy":
            {"kind": "Status", "status": "Failure", "code": 503, "message": "etcd is unavailable"},
        "/api/v1/namespaces/shop/services/api": {"spec": {"selector": {"app": "api"}}},
        "/api/v1/namespaces/shop/pods": {"items": [
            pod("unmeshed", json!({}), "True"),
            pod("unready", meshed.clone(), "False"),
            pod("ready", meshed, "True"),
        ]},
    });
    let server = ApiServer::start(objects).await.unwrap();
    let directory = tempfile::tempdir().unwrap();
    let (file, runs) = (
        directory.path().join("config"),
        directory.path().join("runs"),
    );
    if let Some(plugin) = user.get_mut("exec") {
        plugin["env"] =
            json!([{"name": "RUNS", "value": runs}, {"name": "KEY", "value": "SECRET"}]);
    }
    let kubeconfig = json!({
        "clusters": [{"name": "c", "cluster": server.cluster}],
        "users": [{"name": "u", "user": user}],
        "contexts": [{"name": "x", "context": {"cluster": "c", "user": "u", "namespace": "shop"}}],
        "current-context": "x",
    });
    std::fs::write(&file, kubeconfig.to_string()).unwrap();
    let line = format!("--kubeconfig {} {line}", file.display());
    let words: Vec<&str> = line.split(' ').collect();
    let cli = Binaries::get().cli();
    let finished = process::run(&cli, &words, Duration::from_secs(60)).await;
    Run {
        finished: finished.unwrap(),
        requests: server.take_requests(),
        plugin_runs: std::fs::read_to_string(runs).map_or(0, |runs| runs.lines().count()),
    }
}

/// A user whose exec plugin counts its runs and then runs `script`, with `output` as `$1`.
fn plugin(script: &str, output: &Value) -> Value {
    let script = format!("echo >>\"$RUNS\"; {script}");
    let output = json!({"kind": "ExecCredential", "status": output}).to_string();
    let version = "client.authentication.k8s.io/v1";
    json!({"exec": {"apiVersion": version, "command": "sh", "args": ["-c", script, "SECRET", output]}})
}

#[tokio::test]
async fn a_failing_exec_plugin_runs_once_and_reveals_no_secrets() {
    let token = json!({"token": "SECRET"});
    let mut missing = plugin("", &token);
    missing["exec"]["command"] = json!("/nonexistent/login");
    missing["exec"]["installHint"] = json!("see the wiki");
    for (user, runs, expected) in [
        (
            plugin("echo \"$1\"; echo log in >&2; exit 3", &token),
            1,
            "log in\nerror: ",
        ),
        (
            plugin("exit 3", &token),
            1,
            "plugin `sh` failed (exit status: 3)",
        ),
        (
            plugin("echo \"$1\" ]", &token),
            1,
            "printed no ExecCredential",
        ),
        (missing, 0, "is not installed\nsee the wiki"),
    ] {
        let run = run("get svc", user).await;
        let ProcessOutput {
            code,
            stdout: out,
            stderr: err,
        } = &run.finished;
        assert_eq!((*code, run.plugin_runs), (Some(4), runs), "{run:#?}");
        assert!(err.contains(expected), "{run:#?}");
        assert!(!format!("{out}{err}").contains("SECRET"), "{run:#?}");
    }
}

#[tokio::test]
async fn an_exec_plugin_runs_again_only_when_its_token_has_expired() {
    // Each run prints a different token.
    let script = r#"echo "$1" | sed "s/NUMBER/$(wc -l <"$RUNS")/""#;
    let tokens = async |expiry: &str| {
        let output = json!({"token": "tNUMBER", "expirationTimestamp": expiry});
        let run = run(STATUS, plugin(script, &output)).await;
        let tokens = run
            .requests
            .into_iter()
            .map(|request| request.authorization.unwrap());
        (run.plugin_runs, tokens.collect::<Vec<_>>().join(", "))
    };
    let valid = tokens("2999-01-01T00:00:00Z").await;
    assert_eq!(valid, (1, "Bearer t1, Bearer t1, Bearer t1".to_owned()));
    let expired = tokens("2000-01-01T00:00:00Z").await;
    assert_eq!(expired, (4, "Bearer t2, Bearer t3, Bearer t4".to_owned()));
}

#[tokio::test]
async fn a_busy_api_server_is_retried_briefly_and_its_reason_is_reported() {
    let run = run("proxy --pod deploy/busy status", json!({})).await;
    assert!(
        run.finished.stderr.contains("etcd is unavailable"),
        "{run:#?}"
    );
    assert_eq!(run.requests.len(), 4, "{run:#?}");
}

#[tokio::test]
async fn a_version_1_client_certificate_is_presented() {
    let inline = json!({
        "client-certificate-data": STANDARD.encode(V1_CERTIFICATE),
        "client-key-data": STANDARD.encode(V1_KEY),
    });
    let output = json!({"clientCertificateData": V1_CERTIFICATE, "clientKeyData": V1_KEY});
    let expected = CertificateDer::from_pem_slice(V1_CERTIFICATE.as_bytes()).ok();
    for user in [inline, plugin("printf %s \"$1\"", &output)] {
        let run = run("get svc", user).await;
        let presented = run.requests.first().map(|request| &request.certificate);
        assert_eq!(presented, Some(&expected), "{run:#?}");
    }
}

#[tokio::test]
async fn a_workload_or_service_resolves_to_a_ready_meshed_pod() {
    let pods = "/api/v1/namespaces/shop/pods";
    for (target, selector) in [
        ("deploy/api", Some("app%3Dapi,track+notin+(a,b)")),
        ("deployment.apps/api", Some("app%3Dapi,track+notin+(a,b)")),
        ("svc/api", Some("app%3Dapi")),
        ("pod/ready", None),
        ("shop/ready", None),
    ] {
        let run = run(&format!("proxy --pod {target} status"), json!({})).await;
        let last = &run.requests.last().unwrap().target;
        assert!(
            last.starts_with(&format!("{pods}/ready/portforward")),
            "{run:#?}"
        );
        if let Some(selector) = selector {
            let list = format!("{pods}?labelSelector={selector}&");
            assert!(run.requests[1].target.starts_with(&list), "{run:#?}");
        }
    }
    let run = run("proxy --pod sts/api status", json!({})).await;
    assert_eq!(run.finished.code, Some(3), "{run:#?}");
    assert!(run.finished.stderr.contains("does not exist"), "{run:#?}");
}
