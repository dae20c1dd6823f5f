//! The config of the cluster's components. Every cluster has its own network namespace, so all use
//! the same addresses.

use std::path::Path;

use serde_json::{Value, json};

pub(super) const NODE: &str = "node1";
pub const NODE_ADDRESS: &str = "10.99.0.1";
pub(super) const POD_CIDR: &str = "10.244.77.0/24";
const POD_CIDR_V6: &str = "fd00:77::/64";
pub(super) const SERVICE_CIDR: &str = "10.96.0.0/16";
/// For dual-stack services.
pub(super) const SERVICE_CIDR_V6: &str = "fd00:96::/112";
/// The API server's service address, which is the first of `SERVICE_CIDR`.
pub(super) const API_SERVICE_IP: &str = "10.96.0.1";
/// Where Debian installs CNI plugins.
pub(super) const CNI_PLUGIN_DIR: &str = "/usr/lib/cni";

/// Returns containerd's config, in TOML.
pub(super) fn containerd(directory: &Path) -> String {
    let directory = directory.display();
    format!(
        r#"version = 2
root = "{directory}/containerd"
state = "/run/containerd"
[grpc]
address = "{socket}"
[plugins."io.containerd.grpc.v1.cri"]
# Whoever lacks CAP_SYS_RESOURCE cannot lower a process's score, and no sandbox would start.
restrict_oom_score_adj = true
sandbox_image = "{pause}"
netns_mounts_under_state_dir = true
disable_apparmor = true
[plugins."io.containerd.grpc.v1.cri".cni]
bin_dir = "{directory}/configuration/plugins"
conf_dir = "{directory}/configuration/cni"
[plugins."io.containerd.grpc.v1.cri".containerd]
snapshotter = "overlayfs"
[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
runtime_type = "io.containerd.runc.v2"
"#,
        socket = super::node::SOCKET,
        pause = super::node::PAUSE_IMAGE,
    )
}

/// Returns the CNI config of the pod network.
pub(super) fn network() -> Value {
    json!({
        "cniVersion": "0.4.0",
        "name": "pod",
        "plugins": [
            {
                "type": "bridge", "bridge": "pod0", "isGateway": true, "ipMasq": false, "hairpinMode": true,
                "ipam": {
                    "type": "host-local",
                    "ranges": [[{"subnet": POD_CIDR}], [{"subnet": POD_CIDR_V6}]],
                    "routes": [{"dst": "0.0.0.0/0"}, {"dst": "::/0"}],
                },
            },
            {"type": "portmap", "capabilities": {"portMappings": true}},
        ],
    })
}

/// Returns the kubelet's config. `pki_dir` holds its certificates, and `cgroup` must exist.
pub(super) fn kubelet(directory: &Path, pki_dir: &Path, cgroup: &str) -> Value {
    // One percent of a large disk is gigabytes, and a node under disk pressure takes no pods.
    let eviction = json!({
        "memory.available": "50Mi",
        "nodefs.available": "200Mi",
        "imagefs.available": "200Mi",
        "nodefs.inodesFree": "1%",
        "imagefs.inodesFree": "1%",
    });
    json!({
        "apiVersion": "kubelet.config.k8s.io/v1beta1",
        "kind": "KubeletConfiguration",
        "containerRuntimeEndpoint": format!("unix://{}", super::node::SOCKET),
        "address": NODE_ADDRESS,
        "authentication": {
            "anonymous": {"enabled": false},
            "webhook": {"enabled": true},
            "x509": {"clientCAFile": pki_dir.join("ca.crt")},
        },
        "authorization": {"mode": "Webhook"},
        "tlsCertFile": pki_dir.join("kubelet.crt"),
        "tlsPrivateKeyFile": pki_dir.join("kubelet.key"),
        // Since 1.35, the kubelet otherwise rejects cgroup v1.
        "failCgroupV1": false,
        "cgroupDriver": "cgroupfs",
        "cgroupRoot": cgroup,
        "enforceNodeAllocatable": [],
        "oomScoreAdj": 0,
        "failSwapOn": false,
        "clusterDomain": "cluster.local",
        "clusterDNS": [NODE_ADDRESS],
        "resolvConf": directory.join("configuration/resolv.conf"),
        "evictionHard": eviction,
        "imageGCHighThresholdPercent": 100,
        "makeIPTablesUtilChains": false,
        "volumePluginDir": directory.join("volume-plugins"),
        "nodeStatusUpdateFrequency": "4s",
        "syncFrequency": "10s",
    })
}

/// Returns kube-proxy's config.
pub(super) fn proxy(kubeconfig: &Path) -> Value {
    json!({
        "apiVersion": "kubeproxy.config.k8s.io/v1alpha1",
        "kind": "KubeProxyConfiguration",
        "clientConnection": {"kubeconfig": kubeconfig},
        "mode": "iptables",
        "clusterCIDR": POD_CIDR,
        "hostnameOverride": NODE,
        "bindAddress": NODE_ADDRESS,
        "conntrack": {
            "maxPerCore": 0, "min": 0, "tcpEstablishedTimeout": "0s", "tcpCloseWaitTimeout": "0s",
        },
        "oomScoreAdj": 0,
    })
}

/// Returns CoreDNS's Corefile.
pub(super) fn coredns(kubeconfig: &Path) -> String {
    let kubeconfig = kubeconfig.display();
    format!(
        ".:53 {{\n  bind {NODE_ADDRESS}\n  errors\n  kubernetes cluster.local in-addr.arpa ip6.arpa {{\n    kubeconfig {kubeconfig}\n    pods insecure\n  }}\n}}\n"
    )
}
