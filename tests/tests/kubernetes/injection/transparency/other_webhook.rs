//! An init container that a later webhook puts first still starts after the sidecar.

use std::sync::Arc;

use anyhow::{Context, ensure};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use maille_tests::kubernetes::Kubernetes;
use maille_tests::wait;
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

use super::pod;
use crate::injection::dry_run;
use crate::sync::SETTLE_TIMEOUT;

pub(super) async fn check(cluster: &Kubernetes, namespace: &str) -> anyhow::Result<()> {
    // The API server calls webhook configurations in the order of their names.
    let configuration = json!({
        "apiVersion": "admissionregistration.k8s.io/v1", "kind": "MutatingWebhookConfiguration",
        "metadata": {"name": "zz-later"},
        "webhooks": [{
            "name": "later.example.com",
            "clientConfig": serve().await?,
            "objectSelector": {"matchLabels": {"later": "yes"}},
            "rules": [{
                "apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"],
                "resources": ["pods"],
            }],
            "admissionReviewVersions": ["v1"],
            "sideEffects": "None",
        }],
    });
    cluster.apply(&configuration.to_string()).await?;
    let client = cluster.client().await?;
    let mut pod = pod(namespace, "later", json!({}));
    pod["metadata"]["labels"]["later"] = json!("yes");
    let names = wait::until("the later webhook is called", SETTLE_TIMEOUT, async || {
        let pod = dry_run(&client, &pod).await?.map_err(anyhow::Error::msg)?;
        let containers = pod["spec"]["initContainers"].as_array();
        let names = containers
            .into_iter()
            .flatten()
            .map(|container| container["name"].clone());
        let names: Vec<Value> = names.collect();
        ensure!(names.contains(&json!("fetch")), "{names:?}");
        Ok(names)
    });
    let names = names.await?;
    let expected = ["maille-proxy", "maille-init", "fetch"];
    ensure!(names == expected, "the init containers are {names:?}");
    Ok(())
}

/// Starts the webhook, and returns its `clientConfig`.
async fn serve() -> anyhow::Result<Value> {
    let issued = rcgen::generate_simple_self_signed(["127.0.0.1".to_owned()])?;
    let key = rustls::pki_types::PrivatePkcs8KeyDer::from(issued.signing_key.serialize_der());
    let tls = maille_tests::tls_config::server_builder()?.with_no_client_auth();
    let tls = tls.with_single_cert(vec![issued.cert.der().clone()], key.into())?;
    let acceptor = TlsAcceptor::from(Arc::new(tls));
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let url = format!("https://{}/", listener.local_addr()?);
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let handshake = acceptor.accept(stream);
            tokio::spawn(async move {
                let stream = TokioIo::new(handshake.await?);
                let serving = http1::Builder::new().serve_connection(stream, service_fn(admit));
                serving.await.context("the webhook's connection failed")
            });
        }
    });
    Ok(json!({"url": url, "caBundle": BASE64_STANDARD.encode(issued.cert.pem())}))
}

async fn admit(request: http::Request<Incoming>) -> anyhow::Result<http::Response<String>> {
    let review: Value = serde_json::from_slice(&request.collect().await?.to_bytes())?;
    let container = json!({"name": "fetch", "image": "none"});
    let patch = json!([{"op": "add", "path": "/spec/initContainers/0", "value": container}]);
    let review = json!({
        "apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview",
        "response": {
            "uid": review["request"]["uid"], "allowed": true,
            "patchType": "JSONPatch", "patch": BASE64_STANDARD.encode(patch.to_string()),
        },
    });
    let response = http::Response::builder().header("content-type", "application/json");
    Ok(response.body(review.to_string())?)
}
