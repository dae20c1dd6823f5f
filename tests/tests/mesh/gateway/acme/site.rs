//! A Gateway with two proxies whose certificates come from Pebble. Its HTTP listener redirects
//! every request to HTTPS.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use anyhow::{Context, ensure};
use maille_tests::application::Application;
use maille_tests::cluster::Cluster;
use maille_tests::gateway::{
    EdgeClient, GATEWAY, Pebble, PebbleSettings, gateway_spec, listener, prefix_rule,
    unmeshed_service,
};
use maille_tests::mesh::{NAMESPACE, object, object_in};
use maille_tests::sidecar::{Sidecar, SidecarSpec};
use maille_tests::{ports, wait};
use rustls_pki_types::CertificateDer;
use serde_json::{Value, json};
use xds_api::gateway::service_account;

/// Covers an election, a renewal and an order on a busy machine.
pub(super) const TIMEOUT: Duration = Duration::from_secs(60);
/// The addresses of the proxies. Pebble validates at the first.
const ADDRESSES: [Ipv4Addr; 2] = [Ipv4Addr::new(127, 0, 0, 1), Ipv4Addr::new(127, 0, 0, 2)];

pub(super) struct Site {
    pub(super) proxies: Vec<Sidecar>,
    pub(super) cluster: Cluster,
    pub(super) pebble: Pebble,
    pub(super) application: Application,
    http_port: u16,
    https_port: u16,
}

impl Site {
    /// Starts everything. The Gateway has no HTTPS listener yet.
    pub(super) async fn start(controllers: usize, acme: PebbleSettings) -> anyhow::Result<Site> {
        let [http_port, https_port] = [(); 2].map(|()| ports::free().port());
        let (cluster, pebble) = tokio::try_join!(
            Cluster::bootstrap(controllers),
            Pebble::start(acme, http_port)
        )?;
        let mut site = Site {
            proxies: Vec::new(),
            cluster,
            pebble,
            application: Application::start("web").await?,
            http_port,
            https_port,
        };
        let front = &site.pebble.front;
        let acme = json!({
            "directory": front.directory, "caCertificates": front.certificate,
            "agreeToTerms": true, "email": "ops@shop.example",
        });
        let redirect = json!({"scheme": "https", "port": https_port});
        let filter = json!({"type": "RequestRedirect", "requestRedirect": redirect});
        let parent = json!({"name": GATEWAY, "sectionName": "http"});
        let to_https = json!({"parentRefs": [parent], "rules": [{"filters": [filter]}]});
        let objects = [
            object("GatewayParameters", GATEWAY, &json!({"acme": acme})),
            site.manifests(&[]),
            object("HTTPRoute", "to-https", &to_https),
            unmeshed_service("web", "http", site.application.address()),
        ];
        site.cluster.apply(&objects.join("\n---\n")).await?;
        site.allow_networks(&["127.0.0.1/32"]).await?;
        for address in ADDRESSES {
            let proxy = site.start_proxy(address).await?;
            site.proxies.push(proxy);
        }
        Ok(site)
    }

    async fn start_proxy(&self, address: Ipv4Addr) -> anyhow::Result<Sidecar> {
        let plan = SidecarSpec {
            name: format!("edge-{}", address.octets()[3]),
            ..SidecarSpec::gateway(NAMESPACE, GATEWAY)
        };
        let (file, account) = (
            self.cluster.path().join(&plan.name),
            service_account(GATEWAY),
        );
        std::fs::write(&file, self.cluster.token(NAMESPACE, &account).await?)?;
        let customize = |config: &mut Value| {
            config["joinTokenFile"] = json!(file);
            config["gateway"]["listen"] = json!([address]);
        };
        let mut proxy = Sidecar::prepare(&self.cluster, plan, customize).await?;
        proxy.restart().await?;
        proxy.ready().await?;
        Ok(proxy)
    }

    pub(super) async fn allow_networks(&self, networks: &[&str]) -> anyhow::Result<u64> {
        let spec = json!({"acme": {"allowedNetworks": networks}});
        let settings = object_in("maille-system", "MeshSettings", "default", &spec);
        self.cluster.apply(&settings).await
    }

    /// Gives the Gateway an HTTPS listener for each hostname, named after it.
    pub(super) async fn serve(&self, hostnames: &[&str]) -> anyhow::Result<u64> {
        self.cluster.apply(&self.manifests(hostnames)).await
    }

    fn manifests(&self, hostnames: &[&str]) -> String {
        let mut listeners = vec![listener("http", "HTTP", self.http_port)];
        for hostname in hostnames {
            let mut https = listener(&hostname.replace('*', "any"), "HTTPS", self.https_port);
            https["hostname"] = json!(hostname);
            listeners.push(https);
        }
        let mut spec = gateway_spec(&listeners);
        let reference =
            json!({"group": "maille.dev", "kind": "GatewayParameters", "name": GATEWAY});
        spec["infrastructure"] = json!({"parametersRef": reference});
        let mut objects = vec![object("Gateway", GATEWAY, &spec)];
        let parent = json!({"name": GATEWAY, "port": self.https_port});
        let route = json!({"parentRefs": [parent], "rules": [prefix_rule("/", "web")]});
        objects.extend((!hostnames.is_empty()).then(|| object("HTTPRoute", "web", &route)));
        objects.join("\n---\n")
    }

    /// Returns a plaintext client of each proxy.
    pub(super) fn http(&self) -> [EdgeClient; 2] {
        ADDRESSES.map(|ip| EdgeClient::http(SocketAddr::from((ip, self.http_port))))
    }

    /// Returns a client of each proxy that verifies the hostname against Pebble's current root.
    pub(super) async fn https(&self, hostname: &str) -> anyhow::Result<[EdgeClient; 2]> {
        let tls = self.pebble.client_config().await?;
        Ok(ADDRESSES.map(|ip| EdgeClient {
            server_name: hostname.to_owned(),
            ..EdgeClient::https(SocketAddr::from((ip, self.https_port)), tls.clone())
        }))
    }

    /// Waits until both proxies serve a hostname with one valid certificate other than `previous`.
    pub(super) async fn await_certificate(
        &self,
        hostname: &str,
        previous: Option<&CertificateDer<'static>>,
    ) -> anyhow::Result<CertificateDer<'static>> {
        let (clients, line) = (
            self.https(hostname).await?,
            format!("GET / host={hostname}"),
        );
        let condition = format!("both proxies have a new certificate for {hostname}");
        let served = wait::until_slow(&condition, TIMEOUT, async || {
            let mut found = Vec::new();
            for client in &clients {
                let mut connection = client.connect().await?;
                let response = connection.send_line(&line).await?;
                ensure!(response.status == 200, "{response:?}");
                found.extend(connection.certificate);
            }
            ensure!(
                found[0] == found[1],
                "the proxies have different certificates"
            );
            ensure!(Some(&found[0]) != previous, "the certificate is unchanged");
            anyhow::Ok(found.remove(0))
        });
        match served.await {
            Ok(certificate) => Ok(certificate),
            Err(error) => Err(error.context(self.condition(hostname).await?.to_string())),
        }
    }

    /// Returns the condition `CertificateReady` of a hostname's listener.
    pub(super) async fn condition(&self, hostname: &str) -> anyhow::Result<Value> {
        let arguments = ["get", "gateway", GATEWAY, "-n", NAMESPACE, "-ojson"];
        let output = self.cluster.cli(&arguments).await?;
        let gateway: Value = serde_json::from_str(&output.stdout).context(output.stderr)?;
        let find = |list: &Value, field: &str, value: &str| {
            let mut items = list.as_array().into_iter().flatten();
            let found = items.find(|item| item[field] == value).cloned();
            found.with_context(|| format!("no {value} in {gateway}"))
        };
        let listener = find(&gateway["status"]["listeners"], "name", hostname)?;
        find(&listener["conditions"], "type", "CertificateReady")
    }

    /// Waits until that condition has a reason, and a message with this text. Returns the message.
    pub(super) async fn await_reason(
        &self,
        hostname: &str,
        [reason, text]: [&str; 2],
    ) -> anyhow::Result<String> {
        let expected = format!("{hostname} has the reason {reason} with `{text}`");
        wait::until_slow(&expected, TIMEOUT, async || {
            let condition = self.condition(hostname).await?;
            let message = condition["message"].as_str().unwrap_or_default();
            ensure!(
                condition["reason"] == reason && message.contains(text),
                "{condition}"
            );
            anyhow::Ok(message.to_owned())
        })
        .await
    }
}
