//! A namespace with a working Service and its client, and the steps that change it.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, ensure};
use maille_tests::application::Application;
use maille_tests::cluster::Cluster;
use maille_tests::gateway::{self, EdgeClient, GATEWAY, TestAuthority};
use maille_tests::issuer::inline_issuer_and_token;
use maille_tests::mesh::{HOST, object_in};
use maille_tests::ports;
use maille_tests::sidecar::{Sidecar, SidecarSpec};
use serde::Deserialize;
use serde_json::{Value, json};

/// The name of an object that a step adds, and that a repair deletes.
const ADDED: &str = "added";
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

/// The way in which requests reach the Service.
#[derive(Clone, Copy, Debug, Default, PartialEq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Via {
    #[default]
    Sidecar,
    Http,
    Https,
}

#[derive(Debug, PartialEq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Step {
    Add {
        kind: String,
        name: Option<String>,
        spec: Value,
    },
    RequireToken,
    Certificate(Validity),
    /// Runs `maille` in the namespace.
    Run(String),
    /// Starts a further replica.
    Start(String),
    Stop(String),
    Kill(String),
    Application(ApplicationFault),
    /// Ends the requests. The test does that, and not the site.
    StopCalling,
}

#[derive(Debug, PartialEq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Validity {
    Valid,
    Expired,
}

#[derive(Debug, PartialEq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum ApplicationFault {
    Crashed,
    Failing,
    Hanging,
}

pub(super) struct Site<'a> {
    cluster: &'a Cluster,
    pub(super) namespace: &'a str,
    via: Via,
    /// The listener of the client's sidecar, or of the gateway.
    listen: SocketAddr,
    authority: TestAuthority,
    /// The application of all replicas. `None` after a crash.
    application: Option<Application>,
    application_address: SocketAddr,
    proxies: BTreeMap<String, Sidecar>,
    /// The kinds of the objects that steps have added.
    added: Vec<String>,
}

impl<'a> Site<'a> {
    pub(super) async fn start(
        cluster: &'a Cluster,
        namespace: &'a str,
        via: Via,
    ) -> anyhow::Result<Self> {
        let mut site = Self {
            cluster,
            namespace,
            via,
            listen: ports::free(),
            authority: TestAuthority::new(namespace)?,
            application: None,
            application_address: ports::free(),
            proxies: BTreeMap::new(),
            added: Vec::new(),
        };
        site.repair().await?;
        site.start_replica("api-1").await?;
        let (name, spec) = match via {
            Via::Sidecar => ("web", SidecarSpec::client(namespace, "web")),
            Via::Http | Via::Https => ("gateway", SidecarSpec::gateway(namespace, GATEWAY)),
        };
        site.start_proxy(name, spec).await?;
        Ok(site)
    }

    pub(super) fn client(&self) -> anyhow::Result<EdgeClient> {
        Ok(match self.via {
            Via::Sidecar | Via::Http => EdgeClient::http(self.listen),
            Via::Https => EdgeClient::https(self.listen, self.authority.client_config(None)?),
        })
    }

    /// Returns the arguments of `maille why` for the client's request.
    pub(super) fn why(&self) -> String {
        let port = self.listen.port();
        match self.via {
            Via::Sidecar => "why --from web http://api/".to_owned(),
            Via::Http => format!("why --gateway {GATEWAY} http://{HOST}:{port}/"),
            Via::Https => format!("why --gateway {GATEWAY} https://{HOST}:{port}/"),
        }
    }

    pub(super) async fn perform(&mut self, step: &Step) -> anyhow::Result<()> {
        match step {
            Step::Add { kind, name, spec } => self.add(kind, name.as_deref(), spec).await?,
            Step::RequireToken => {
                let issuers = [inline_issuer_and_token()?.0];
                let spec = json!({"targetRef": {"name": "api"}, "issuers": issuers});
                self.add("JWTPolicy", None, &spec).await?;
            }
            Step::Certificate(validity) => {
                self.cluster.apply(&self.secret(validity)?).await?;
            }
            Step::Run(line) => self.run(line).await?,
            Step::Start(name) => self.start_replica(name).await?,
            Step::Stop(name) | Step::Kill(name) => {
                let proxy = self.proxies.get_mut(name).context("no such proxy")?;
                let process = proxy.process.take().context("it is not running")?;
                if matches!(step, Step::Kill(_)) {
                    process.kill().await?;
                } else {
                    process.stop(STOP_TIMEOUT).await?;
                }
            }
            Step::Application(fault) => {
                let application = self.application.as_ref().context("it has crashed")?;
                match fault {
                    ApplicationFault::Crashed => self.application = None,
                    ApplicationFault::Failing => application.fail(true),
                    ApplicationFault::Hanging => application.hold(true),
                }
            }
            Step::StopCalling => {}
        }
        Ok(())
    }

    /// Restores all objects and processes.
    pub(super) async fn repair(&mut self) -> anyhow::Result<()> {
        while let Some(kind) = self.added.pop() {
            self.run(&format!("delete {kind} {ADDED}")).await?;
        }
        self.cluster.apply(&self.objects()?.join("\n---\n")).await?;
        if let Some(application) = &self.application {
            application.fail(false);
            application.hold(false);
        } else {
            self.application = Some(Application::start_at("api", self.application_address).await?);
        }
        for proxy in self.proxies.values_mut() {
            if proxy.process.is_none() {
                proxy.restart().await?;
                proxy.ready().await?;
            }
        }
        Ok(())
    }

    fn objects(&self) -> anyhow::Result<Vec<String>> {
        let object = |kind, name, spec: Value| object_in(self.namespace, kind, name, &spec);
        let ports = [json!({"port": 80, "appProtocol": "http"})];
        let service = json!({"selector": {"app": "api"}, "ports": ports});
        let mut objects = vec![object("Service", "api", service)];
        let backend = json!({"name": "api", "port": 80});
        let listener = match self.via {
            Via::Sidecar => {
                let upstreams = [json!({"listen": self.listen, "service": backend})];
                let spec = json!({"serviceAccount": "web", "upstreams": upstreams});
                objects.push(object("Workload", "web", spec));
                return Ok(objects);
            }
            Via::Http => gateway::listener("main", "HTTP", self.listen.port()),
            Via::Https => {
                objects.push(self.secret(&Validity::Valid)?);
                gateway::https_listener("main", self.listen.port(), &["site"])
            }
        };
        objects.push(object(
            "Gateway",
            GATEWAY,
            gateway::gateway_spec(&[listener]),
        ));
        let route =
            json!({"parentRefs": [{"name": GATEWAY}], "rules": [{"backendRefs": [backend]}]});
        objects.push(object("HTTPRoute", "site", route));
        Ok(objects)
    }

    fn secret(&self, validity: &Validity) -> anyhow::Result<String> {
        let certificate = match validity {
            Validity::Valid => self.authority.issue(HOST)?,
            Validity::Expired => self.authority.issue_expired(HOST)?,
        };
        Ok(certificate.secret(self.namespace, "site"))
    }

    async fn add(&mut self, kind: &str, name: Option<&str>, spec: &Value) -> anyhow::Result<()> {
        if name.is_none() {
            self.added.push(kind.to_owned());
        }
        let object = object_in(self.namespace, kind, name.unwrap_or(ADDED), spec);
        self.cluster.apply(&object).await.map(drop)
    }

    async fn run(&self, line: &str) -> anyhow::Result<()> {
        let mut arguments = Vec::from_iter(line.split(' '));
        if !line.starts_with("ca ") {
            arguments.extend(["-n", self.namespace]);
        }
        let output = self.cluster.cli(&arguments).await?;
        ensure!(output.code == Some(0), "maille {line}: {output:?}");
        Ok(())
    }

    async fn start_replica(&mut self, name: &str) -> anyhow::Result<()> {
        let spec = SidecarSpec::server(self.namespace, name, "http", self.application_address);
        self.start_proxy(name, spec.label("app", "api")).await
    }

    async fn start_proxy(&mut self, name: &str, spec: SidecarSpec) -> anyhow::Result<()> {
        let defaults = Sidecar::use_default_health_interval;
        let mut proxy = Sidecar::prepare(self.cluster, spec, defaults).await?;
        proxy.restart().await?;
        proxy.ready().await?;
        self.proxies.insert(name.to_owned(), proxy);
        Ok(())
    }
}
