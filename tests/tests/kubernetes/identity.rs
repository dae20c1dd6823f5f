//! Pod identity: a pod gets a certificate only for its own service account.

use std::net::SocketAddr;

use anyhow::{Context, ensure};
use k8s_openapi::api::authentication::v1::TokenRequest;
use k8s_openapi::api::authorization::v1::SubjectAccessReview;
use k8s_openapi::api::core::v1::{Namespace, Node, Pod, Secret, ServiceAccount};
use kube::api::{DeleteParams, Patch, PatchParams, PostParams};
use kube::{Api, Client};
use maille_tests::identity;
use maille_tests::kubernetes::Kubernetes;
use maille_tests::wait;
use rcgen::{CertificateParams, KeyPair, date_time_ymd};
use serde_json::{Value, json};
use tonic::{Code, Status};
use xds_api::maille::v1::{CertifyRequest, CertifyResponse};

use crate::install::SYSTEM;
use crate::sync::SETTLE_TIMEOUT;

const SHOP: &str = "shop";
const OTHER_HOST: &str = "other.shop";
const FIRST: &str = "maille-controller-0";

/// Creates a namespace with two service accounts, and pods of the first. The pods need not run,
/// because the API server issues the tokens.
async fn create_accounts_and_pods(client: &Client) -> anyhow::Result<()> {
    let create = PostParams::default();
    let named = |name: &str| json!({"metadata": {"name": name}});
    let namespace = serde_json::from_value(named(SHOP))?;
    Api::<Namespace>::all(client.clone())
        .create(&create, &namespace)
        .await?;
    let accounts: Api<ServiceAccount> = Api::namespaced(client.clone(), SHOP);
    for name in ["web", "other"] {
        accounts
            .create(&create, &serde_json::from_value(named(name))?)
            .await?;
    }
    // Kubernetes deletes pods whose node does not exist.
    Api::<Node>::all(client.clone())
        .create(&create, &serde_json::from_value(named("ghost"))?)
        .await?;
    let pods: Api<Pod> = Api::namespaced(client.clone(), SHOP);
    for name in ["web-1", "web-2"] {
        let spec = json!({"serviceAccountName": "web", "nodeName": "ghost", "containers": [{"name": "app", "image": "none"}]});
        let pod = json!({"metadata": {"name": name}, "spec": spec});
        pods.create(&create, &serde_json::from_value(pod)?).await?;
    }
    Ok(())
}

/// Requests a token as the kubelet does for a projected volume.
async fn token(client: &Client, audience: &str, pod: Option<&str>) -> anyhow::Result<String> {
    let accounts: Api<ServiceAccount> = Api::namespaced(client.clone(), SHOP);
    let bound = pod.map(|name| json!({"kind": "Pod", "apiVersion": "v1", "name": name}));
    let request =
        json!({"spec": {"audiences": [audience], "boundObjectRef": bound.unwrap_or(Value::Null)}});
    let request: TokenRequest = serde_json::from_value(request)?;
    let response = accounts
        .create_token_request("web", &PostParams::default(), &request)
        .await?;
    Ok(response.status.context("a token has a status")?.token)
}

fn identity_of(account: &str) -> String {
    format!("spiffe://mesh.test/ns/{SHOP}/sa/{account}")
}

/// Requests a certificate for the pods' own service account.
async fn certify(
    controller: SocketAddr,
    token: &str,
    workload: &str,
) -> anyhow::Result<Result<CertifyResponse, Status>> {
    certify_as(controller, token, workload, "web").await
}

/// Requests a certificate for the given service account.
async fn certify_as(
    controller: SocketAddr,
    token: &str,
    workload: &str,
    account: &str,
) -> anyhow::Result<Result<CertifyResponse, Status>> {
    // The controller must ignore DNS names in the CSR.
    let csr = identity::csr_with_sans(&identity_of(account), OTHER_HOST)?;
    let request = CertifyRequest {
        level: xds_api::node::LEVEL,
        csr: csr.into(),
        service_account_token: token.to_owned(),
        workload: workload.to_owned(),
        ..CertifyRequest::default()
    };
    identity::certify(controller, request).await
}

/// Checks that a request for another account is denied with an error that names both identities.
async fn check_other_account_is_denied(controller: SocketAddr, token: &str) -> anyhow::Result<()> {
    let response = certify_as(controller, token, "shop/web-1", "other").await?;
    let status = response
        .err()
        .context("a certificate was issued for another account")?;
    let (own, other) = (identity_of("web"), identity_of("other"));
    let message = status.message();
    ensure!(
        status.code() == Code::PermissionDenied
            && message.contains(&own)
            && message.contains(&other),
        "request for another account: {status}"
    );
    Ok(())
}

/// Installs the mesh and returns the address of the first controller.
async fn install(cluster: &Kubernetes) -> anyhow::Result<SocketAddr> {
    cluster.load_product().await?;
    let values =
        "--set=trustDomain=mesh.test,image.tag=dev,image.pullPolicy=Never,storage.memory=true";
    let manifests = cluster.maille(&["install", values]).await?;
    cluster.apply(&manifests).await?;
    cluster.maille(&["check"]).await?;
    let address = "jsonpath={.status.podIP}";
    let args = ["-n", SYSTEM, "get", "pod", FIRST, "-o", address];
    Ok(SocketAddr::new(
        cluster.kubectl(&args).await?.parse()?,
        4700,
    ))
}

/// Checks that the controllers' service account has only the permissions that it needs.
async fn check_least_privilege(client: &Client) -> anyhow::Result<()> {
    let reviews: Api<SubjectAccessReview> = Api::all(client.clone());
    for (verb, resource, name, namespace, expected) in [
        ("list", "pods", "", SHOP, true),
        ("get", "secrets", "maille-admin", SYSTEM, true),
        ("get", "secrets", "another", SYSTEM, false),
        ("list", "secrets", "", SYSTEM, false),
        ("get", "secrets", "any", SHOP, false),
        ("create", "pods", "", SHOP, false),
        ("create", "serviceaccounts", "", SHOP, false),
        ("get", "configmaps", "any", SHOP, false),
    ] {
        let attributes =
            json!({"verb": verb, "resource": resource, "name": name, "namespace": namespace});
        let user = format!("system:serviceaccount:{SYSTEM}:maille-controller");
        let spec = json!({"user": user, "resourceAttributes": attributes});
        let review = serde_json::from_value(json!({"spec": spec}))?;
        let review = reviews.create(&PostParams::default(), &review).await?;
        let allowed = review.status.is_some_and(|status| status.allowed);
        ensure!(
            allowed == expected,
            "{verb} {resource} {name} in {namespace}: {allowed}"
        );
    }
    Ok(())
}

/// Checks that an expiring or expired certificate in the administrator's Secret is renewed.
async fn check_admin_renewal(
    cluster: &Kubernetes,
    client: &Client,
    controller: SocketAddr,
) -> anyhow::Result<()> {
    const NAME: &str = "maille-admin";
    let mut expiring = CertificateParams::new(Vec::new())?;
    expiring.not_after = date_time_ymd(2030, 1, 1);
    let expiring = expiring
        .self_signed(&KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256)?)?
        .pem();
    let secrets: Api<Secret> = Api::namespaced(client.clone(), SYSTEM);
    let patch = Patch::Merge(json!({"stringData": {"client.crt": expiring}}));
    secrets.patch(NAME, &PatchParams::default(), &patch).await?;
    wait::until("the certificate is renewed", SETTLE_TIMEOUT, async || {
        let secret = secrets.get(NAME).await.map_err(|error| error.to_string())?;
        let now = secret.data.unwrap_or_default().remove("client.crt");
        let is_new = now.is_some_and(|now| now.0 != expiring.as_bytes());
        wait::ensure(is_new, "the old certificate is still there")
    })
    .await?;
    let secret = secrets.get(NAME).await?.data.unwrap_or_default();
    let directory = cluster.directory().join("administrator");
    std::fs::create_dir(&directory)?;
    for (name, content) in secret {
        std::fs::write(directory.join(name), content.0)?;
    }
    let directory = directory.to_string_lossy();
    let endpoint = format!("{}:4702", controller.ip());
    let members = ["--admin", &*directory, "--endpoint", &endpoint, "members"];
    cluster.maille(&members).await.map(drop)
}

#[test]
fn a_pod_gets_the_identity_of_its_own_service_account_only() -> anyhow::Result<()> {
    Kubernetes::shared(async |cluster| {
        let controller = install(cluster).await?;
        let client = cluster.client().await?;
        check_least_privilege(&client).await?;
        check_admin_renewal(cluster, &client, controller).await?;
        create_accounts_and_pods(&client).await?;
        let valid = token(&client, "maille", Some("web-1")).await?;
        let certified = wait::until("a certificate is issued", SETTLE_TIMEOUT, async || {
            let response = certify(controller, &valid, "shop/web-1").await;
            response
                .map_err(|error| error.to_string())?
                .map_err(|status| status.to_string())
        })
        .await?;
        ensure!(
            certified.spiffe_id == identity_of("web"),
            "{}",
            certified.spiffe_id
        );
        let named = |name: &str| {
            let chain = certified.chain.iter();
            let mut windows = chain.flat_map(|der| der.windows(name.len()));
            windows.any(|part| part == name.as_bytes())
        };
        ensure!(
            named(&identity_of("web")) && !named(&identity_of("other")) && !named(OTHER_HOST),
            "the certificate has the wrong names"
        );
        check_other_account_is_denied(controller, &valid).await?;

        let expect_rejected = async |case: &str, token: &str, workload: &str, expected: &str| {
            let response = certify(controller, token, workload).await?;
            let status = response
                .err()
                .with_context(|| format!("{case}: a certificate was issued"))?;
            let message = status.message();
            ensure!(
                status.code() == Code::Unauthenticated && message.contains(expected),
                "{case}: {status}"
            );
            Ok::<_, anyhow::Error>(())
        };
        expect_rejected(
            "another pod's name",
            &valid,
            "shop/web-2",
            "belongs to shop/web-1, not shop/web-2",
        )
        .await?;
        expect_rejected("no token", "nonsense", "shop/web-1", "rejected").await?;
        let foreign = token(&client, "vault", Some("web-1")).await?;
        expect_rejected("another audience", &foreign, "shop/web-1", "rejected").await?;
        let unbound = token(&client, "maille", None).await?;
        expect_rejected(
            "bound to no pod",
            &unbound,
            "shop/web-1",
            "not bound to a pod",
        )
        .await?;
        let pods: Api<Pod> = Api::namespaced(client.clone(), SHOP);
        let immediately = DeleteParams::default().grace_period(0);
        pods.delete("web-1", &immediately).await?;
        // The API server caches a successful token review for a few seconds.
        wait::until(
            "a deleted pod's token is rejected",
            SETTLE_TIMEOUT,
            async || expect_rejected("a deleted pod's", &valid, "shop/web-1", "rejected").await,
        )
        .await?;
        wait::until_slow(
            "rejections are in the audit log",
            SETTLE_TIMEOUT,
            async || {
                let log = cluster.kubectl(&["-n", SYSTEM, "logs", FIRST]).await?;
                let audited =
                    |line: &&str| line.contains("audit") && line.contains("service account token");
                let audited: Vec<&str> = log.lines().filter(audited).collect();
                // At least one for each rejection above.
                ensure!(
                    audited.len() >= 5
                        && audited.iter().any(|line| line.contains("not shop/web-2")),
                    "some rejections are missing from the log: {audited:#?}"
                );
                let other = identity_of("other");
                let is_audited = |line: &str| line.contains("audit") && line.contains(&other);
                ensure!(
                    log.lines().any(is_audited),
                    "the request for another account's certificate is not in the log"
                );
                anyhow::Ok(())
            },
        )
        .await?;

        let other = token(&client, "maille", Some("web-2")).await?;
        cluster.kill_component("kube-apiserver").await?;
        let response = certify(controller, &other, "shop/web-2").await?;
        let status = response
            .err()
            .context("a token was accepted without the API server")?;
        ensure!(status.code() == Code::Unavailable, "{status}");
        cluster.start_api_server()?;
        wait::until("the token is accepted again", SETTLE_TIMEOUT, async || {
            let response = certify(controller, &other, "shop/web-2").await;
            response
                .map_err(|error| error.to_string())?
                .map_err(|status| status.to_string())
        })
        .await?;
        Ok(())
    })
}
