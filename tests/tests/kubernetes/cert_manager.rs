//! cert-manager issues and renews a gateway's certificates, as in `docs/guides/gateway-tls.md`.

/// CI covers the renewal of a Secret in `calls::gateway`.
mod full_tier {
    use std::net::{IpAddr, SocketAddr};
    use std::time::Duration;

    use anyhow::{Context, ensure};
    use maille_tests::gateway::{EdgeClient, SteadyLoad, TestAuthority};
    use maille_tests::kubernetes::{Crds, Kubernetes, server};
    use maille_tests::mesh::NAMESPACE;
    use maille_tests::{guide, wait};
    use serde_json::json;

    use crate::sync::SETTLE_TIMEOUT;

    const GUIDE: &str = "guides/gateway-tls.md";
    const VALUES: &str = "--set=image.tag=dev,image.pullPolicy=Never,storage.memory=true,\
                          replicas=1,gateways.enabled=true";
    /// The guide's issuer. Here it is a CA issuer, because the cluster has no ACME server.
    const ISSUER: &str = "letsencrypt";
    const REQUEST: &str = "GET / host=shop.example";
    /// Ten seconds less than cert-manager's default lifetime of 90 days.
    const RENEW_BEFORE: &str = "2159h59m50s";
    /// Long enough for every client of the load to send a request.
    const ROUND: Duration = Duration::from_secs(1);

    #[test]
    fn a_gateway_gets_and_renews_its_certificate_without_a_failed_request() -> anyhow::Result<()> {
        Kubernetes::exclusive(async |cluster| {
            let authority = TestAuthority::new("public root")?;
            let address = start_gateway(cluster).await?;
            cluster.start_cert_manager().await?;
            cluster
                .create_ca_issuer(ISSUER, &authority.pem(), &authority.key_pem())
                .await?;

            // An HTTP-01 challenge needs this listener before the Secret exists.
            let plaintext = EdgeClient::http(SocketAddr::new(address, 80));
            plaintext.await_status(REQUEST, 308).await?;

            let certificate = guide::object(GUIDE, "Certificate", "site")?;
            cluster.apply(&certificate.to_string()).await?;
            let tls = authority.client_config(None)?;
            let mut client = EdgeClient::https(SocketAddr::new(address, 443), tls);
            client.server_name = "shop.example".to_owned();
            client.await_status(REQUEST, 200).await?;

            let load = SteadyLoad::start_reconnecting(&client, REQUEST, 200);
            load.continue_for(ROUND).await?;
            check_renewal(cluster, &client).await?;
            load.continue_for(ROUND).await?;
            check_annotation(cluster, &client).await?;
            load.finish().await.map(drop)
        })
    }

    /// Installs Maille, and the guide's Gateway without its Secret. Returns the Gateway's address.
    async fn start_gateway(cluster: &Kubernetes) -> anyhow::Result<IpAddr> {
        tokio::try_join!(
            cluster.load_product(),
            cluster.install_crds(Crds::GatewayApi)
        )?;
        let manifests = cluster.maille(&["install", VALUES]).await?;
        cluster.apply(&manifests).await?;
        cluster.maille(&["check"]).await?;
        cluster.kubectl(&["create", "namespace", NAMESPACE]).await?;
        let mut objects = server("web", 1);
        objects.push(guide::object(GUIDE, "Gateway", "edge")?);
        objects.push(guide::object(GUIDE, "HTTPRoute", "site")?);
        objects.push(guide::object(GUIDE, "HTTPRoute", "to-https")?);
        cluster.apply_in(NAMESPACE, objects).await?;
        cluster.await_rollout(NAMESPACE, "deployment/web").await?;
        let field = "-o=jsonpath={.status.addresses[0].value}";
        let get = ["-n", NAMESPACE, "get", "gateway/edge", field];
        let address = wait::until_slow("the Gateway has an address", SETTLE_TIMEOUT, async || {
            anyhow::Ok(cluster.kubectl(&get).await?.parse()?)
        })
        .await?;
        let gateway = "deployment/edge-maille";
        cluster.await_rollout(NAMESPACE, gateway).await?;
        Ok(address)
    }

    /// Brings the renewal time forward, and checks that only new connections see the renewal.
    async fn check_renewal(cluster: &Kubernetes, client: &EdgeClient) -> anyhow::Result<()> {
        let mut open = client.connect().await?;
        open.send_line(REQUEST).await?;
        let first = open.certificate.clone().context("no certificate")?;
        let patch = json!({"spec": {"renewBefore": RENEW_BEFORE}}).to_string();
        let mut arguments = vec!["-n", NAMESPACE, "patch", "certificate/site"];
        arguments.extend(["--type=merge", "-p", &patch]);
        cluster.kubectl(&arguments).await?;
        let renewed = wait::until("the certificate is renewed", SETTLE_TIMEOUT, async || {
            let served = client.connect().await?.certificate;
            let renewed = served.filter(|served| *served != first);
            renewed.context("the gateway serves the first certificate")
        })
        .await?;
        let key = |der: &[u8]| {
            let (_, parsed) = x509_parser::parse_x509_certificate(der)?;
            anyhow::Ok(parsed.public_key().raw.to_vec())
        };
        ensure!(key(&first)? != key(&renewed)?, "the key was not rotated");
        let response = open.send_line(REQUEST).await?;
        ensure!(response.status == 200, "{response:?}");
        Ok(())
    }

    /// Checks that a listener with a `hostname` needs only the Gateway's annotation.
    async fn check_annotation(cluster: &Kubernetes, client: &EdgeClient) -> anyhow::Result<()> {
        let mut gateway = guide::object(GUIDE, "Gateway", "edge")?;
        gateway["metadata"]["annotations"] = json!({"cert-manager.io/cluster-issuer": ISSUER});
        let listeners = gateway["spec"]["listeners"].as_array_mut();
        listeners.context("no listeners")?.push(json!({
            "name": "blog", "protocol": "HTTPS", "port": 443, "hostname": "blog.example",
            "tls": {"certificateRefs": [{"name": "blog"}]},
        }));
        cluster.apply(&gateway.to_string()).await?;
        let mut client = client.clone();
        client.server_name = "blog.example".to_owned();
        // The handshake verifies the name. The listener has no route.
        let response = client.await_status("GET / host=blog.example", 404).await;
        response.map(drop)
    }
}
