//! The Kubernetes control plane: etcd, the API server, the controller manager and the scheduler.

use anyhow::ensure;
use k8s_openapi::api::core::v1::ServiceAccount;
use kube::Api;

use super::Kubernetes;
use super::settings::{NODE_ADDRESS, SERVICE_CIDR, SERVICE_CIDR_V6};

const ETCD: &str = "http://127.0.0.1:2379";
const ETCD_PEER: &str = "http://127.0.0.1:2380";

impl Kubernetes {
    pub(super) fn start_etcd(&mut self) -> anyhow::Result<()> {
        let directory = self.sandbox.directory();
        let etcd = to_flags(&[
            ("name", "only"),
            ("data-dir", &directory.join("etcd").to_string_lossy()),
            ("listen-client-urls", ETCD),
            ("advertise-client-urls", ETCD),
            ("listen-peer-urls", ETCD_PEER),
            ("initial-advertise-peer-urls", ETCD_PEER),
            ("initial-cluster", &format!("only={ETCD_PEER}")),
            ("unsafe-no-fsync", "true"),
        ]);
        self.spawn_component("etcd", &self.programs.etcd.clone(), &etcd)
    }

    async fn await_api_server(&mut self) -> anyhow::Result<()> {
        let client = self.client().await?;
        self.ready("the API server responds", async |_| {
            let request = http::Request::get("/readyz").body(Vec::new())?;
            Ok(client.request_text(request).await.map(drop)?)
        })
        .await
    }

    /// Waits for the API server, then starts the controller manager and the scheduler.
    pub(super) async fn start_control_plane(&mut self) -> anyhow::Result<()> {
        let directory = self.sandbox.directory().to_owned();
        self.await_api_server().await?;
        let kubeconfig = |name: &str| self.pki.kubeconfig(name).to_string_lossy().into_owned();
        let (manager, scheduler) = (kubeconfig("controller-manager"), kubeconfig("scheduler"));
        let file = |name: &str| self.pki.file(name).to_string_lossy().into_owned();
        let manager = to_flags(&[
            ("kubeconfig", &manager),
            ("authentication-kubeconfig", &manager),
            ("authorization-kubeconfig", &manager),
            ("bind-address", "127.0.0.1"),
            ("leader-elect", "false"),
            ("use-service-account-credentials", "true"),
            ("root-ca-file", &file("ca.crt")),
            ("service-account-private-key-file", &file("accounts.key")),
            ("cluster-signing-cert-file", &file("ca.crt")),
            ("cluster-signing-key-file", &file("ca.key")),
            (
                "flex-volume-plugin-dir",
                &directory.join("volume-plugins").to_string_lossy(),
            ),
            // Some tests have nodes without a kubelet, whose pods would become unready after a
            // minute.
            ("node-startup-grace-period", "1h"),
            // Without leader election, it survives an API server outage, sees the node's stale
            // lease, and marks every pod unready. A production one restarts and waits for the
            // nodes.
            ("node-monitor-grace-period", "1h"),
            // With the default rate limit, creating the first service account takes six seconds.
            ("kube-api-qps", "300"),
            ("kube-api-burst", "600"),
        ]);
        let scheduler = to_flags(&[
            ("kubeconfig", &scheduler),
            ("authentication-kubeconfig", &scheduler),
            ("authorization-kubeconfig", &scheduler),
            ("bind-address", "127.0.0.1"),
            ("leader-elect", "false"),
        ]);
        let program = self.programs.controller_manager.clone();
        self.spawn_component("kube-controller-manager", &program, &manager)?;
        self.spawn_component(
            "kube-scheduler",
            &self.programs.scheduler.clone(),
            &scheduler,
        )
    }

    /// Waits for the default service account, which every pod needs.
    pub(super) async fn await_default_account(&mut self) -> anyhow::Result<()> {
        let accounts: Api<ServiceAccount> = Api::namespaced(self.client().await?, "default");
        self.ready("the default service account exists", async |_| {
            Ok(accounts.get("default").await.map(drop)?)
        })
        .await
    }

    /// Starts the API server, initially or after [`Kubernetes::kill_component`]. Fails if it cannot
    /// be run.
    pub fn start_api_server(&mut self) -> anyhow::Result<()> {
        self.start_api_server_with(&[])
    }

    /// Restarts the API server with further flags. Fails if it does not become ready.
    pub async fn restart_api_server(&mut self, flags: &[(&str, &str)]) -> anyhow::Result<()> {
        self.kill_component("kube-apiserver").await?;
        self.start_api_server_with(flags)?;
        self.await_api_server().await
    }

    fn start_api_server_with(&mut self, flags: &[(&str, &str)]) -> anyhow::Result<()> {
        let file = |name: &str| self.pki.file(name).to_string_lossy().into_owned();
        let api = to_flags(&[
            ("bind-address", "0.0.0.0"),
            ("secure-port", "6443"),
            ("advertise-address", NODE_ADDRESS),
            ("etcd-servers", ETCD),
            (
                "service-cluster-ip-range",
                &format!("{SERVICE_CIDR},{SERVICE_CIDR_V6}"),
            ),
            ("allow-privileged", "true"),
            ("authorization-mode", "Node,RBAC"),
            ("enable-admission-plugins", "NodeRestriction"),
            ("client-ca-file", &file("ca.crt")),
            ("tls-cert-file", &file("apiserver.crt")),
            ("tls-private-key-file", &file("apiserver.key")),
            (
                "service-account-issuer",
                "https://kubernetes.default.svc.cluster.local",
            ),
            ("service-account-key-file", &file("accounts.pub")),
            ("service-account-signing-key-file", &file("accounts.key")),
            ("requestheader-client-ca-file", &file("front.crt")),
            ("requestheader-allowed-names", "front-proxy"),
            ("requestheader-username-headers", "X-Remote-User"),
            ("requestheader-group-headers", "X-Remote-Group"),
            ("requestheader-extra-headers-prefix", "X-Remote-Extra-"),
            ("proxy-client-cert-file", &file("front-client.crt")),
            ("proxy-client-key-file", &file("front-client.key")),
            ("kubelet-client-certificate", &file("apiserver-kubelet.crt")),
            ("kubelet-client-key", &file("apiserver-kubelet.key")),
            ("kubelet-certificate-authority", &file("ca.crt")),
            ("kubelet-preferred-address-types", "InternalIP"),
            ("profiling", "false"),
        ]);
        let api = [api, to_flags(flags)].concat();
        self.spawn_component("kube-apiserver", &self.programs.apiserver.clone(), &api)
    }

    /// Kills a component with SIGKILL. Fails if there is none of that name, or the kill fails.
    pub async fn kill_component(&mut self, name: &str) -> anyhow::Result<()> {
        let found = self
            .components
            .iter()
            .position(|component| component.name() == name);
        ensure!(found.is_some(), "the cluster has no component {name}");
        match found {
            Some(index) => self.components.remove(index).kill().await,
            None => Ok(()),
        }
    }
}

pub(super) fn to_flags(pairs: &[(&str, &str)]) -> Vec<String> {
    pairs
        .iter()
        .map(|(name, value)| format!("--{name}={value}"))
        .collect()
}
