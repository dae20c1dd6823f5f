//! The arguments of the operator commands: `status`, `check`, `members`, `token`, `ca`, `proxies`,
//! `proxy`, `snapshot`, `completions` and `version`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use cli_core::args::duration;
use http::uri::Authority;

use super::objects::Wait;

/// `maille check`
#[derive(Args, Debug)]
pub struct Check {
    /// List all checks without running them.
    #[arg(long, conflicts_with_all = ["pre", "proxy", "wait"])]
    pub list: bool,
    /// Print a row for every check. By default, each group that passes has one row, and so has each
    /// cause of a problem.
    #[arg(long, conflicts_with = "list")]
    pub all: bool,
    /// Run pre-installation checks on a Kubernetes cluster: version, permissions, storage and
    /// conflicts.
    #[arg(long, conflicts_with_all = ["proxy", "wait"])]
    pub pre: bool,
    /// Also check Kubernetes pods for missing, unready or outdated sidecars, for rejected pods, and
    /// for blocked mesh traffic and metrics scrapes.
    #[arg(long)]
    pub proxy: bool,
    /// Check the control plane, and only the objects and proxies of this namespace. With --pre,
    /// test whether it admits sidecars.
    #[arg(short, long, value_name = "NAME")]
    pub namespace: Option<String>,
    /// How long controllers on Kubernetes may take to become ready, counted from their last
    /// installation, change or restart. After that, failures are reported immediately. A
    /// duration such as 1m30s, or 0 to check once.
    #[arg(long, value_name = "TIMEOUT", default_value = "5m", value_parser = duration::or_zero)]
    pub wait: Duration,
    /// With --admin or --socket, repeat the checks for up to this long while one fails. The pods of
    /// a new installation may not resolve each other's names yet.
    #[arg(long, value_name = "TIMEOUT", default_value = "0", value_parser = duration::or_zero)]
    pub retry_for: Duration,
}

/// `maille status`
#[derive(Args, Debug)]
pub struct Status {
    /// Compute `resourceHashes` for `-o json` and `-o yaml`, and the mesh hash even for a mesh of
    /// more than 1,000 objects. Each controller then translates the whole mesh, which takes time
    /// and memory.
    #[arg(long)]
    pub hashes: bool,
}

/// `maille members`
#[derive(Args, Debug)]
pub struct Members {
    #[command(subcommand)]
    pub action: Option<MembersAction>,
}

/// The subcommands of `maille members`. The default is `list`.
#[derive(Debug, Subcommand)]
pub enum MembersAction {
    /// List the controllers with their role, addresses and replication lag.
    List,
    /// Permanently remove a controller. Fails if the remaining controllers would have no quorum.
    Remove {
        /// The controller's name or ID.
        member: String,
    },
    /// Transfer leadership to another voter, and wait until it is the leader.
    Transfer {
        /// The controller's name or ID [default: the most up-to-date voter]
        #[arg(default_value = "", hide_default_value = true)]
        member: String,
    },
}

/// `maille token`
#[derive(Args, Debug)]
pub struct Token {
    #[command(subcommand)]
    pub action: TokenAction,
}

/// The subcommands of `maille token`.
#[derive(Debug, Subcommand)]
pub enum TokenAction {
    /// Create a join token. Its secret is shown only once.
    Create(Box<TokenCreate>),
    /// List join tokens, without their secrets.
    List,
    /// Revoke a join token, and list the hosts that have joined with it. They stay in the mesh.
    Revoke {
        /// The token's ID, as shown by `maille token list`.
        id: String,
    },
}

/// `maille token create`
#[derive(Args, Debug)]
pub struct TokenCreate {
    /// Create a token for a controller to join the cluster, instead of a workload token.
    #[arg(long, conflicts_with_all = ["namespace", "service_account"])]
    pub controller: bool,
    /// The workload's namespace [default: that of the kubeconfig context when connecting through
    /// Kubernetes, otherwise `default`]
    #[arg(
        short,
        long,
        default_value = "",
        hide_default_value = true,
        value_name = "NAME"
    )]
    pub namespace: String,
    /// The workload's service account. The token grants only the identity
    /// `spiffe://<trust domain>/ns/<namespace>/sa/<service account>`.
    #[arg(
        short,
        long,
        value_name = "NAME",
        required_unless_present = "controller"
    )]
    pub service_account: Option<String>,
    /// The address at which the workload's host can reach the controllers. Replaces the addresses
    /// that the controllers advertise, which on Kubernetes resolve only inside the cluster. Can be
    /// repeated.
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_address, conflicts_with = "controller")]
    pub at: Vec<String>,
    /// How long the token is valid, such as 10m or 1d. 0 uses the default: one hour, or 30 days
    /// for a reusable token.
    #[arg(long, default_value_t = 0, value_name = "DURATION", value_parser = duration::seconds)]
    pub lifetime: u32,
    #[command(flatten)]
    pub terms: super::hosts::JoinTerms,
}

/// Validates a `host:port`.
pub(super) fn parse_address(text: &str) -> Result<String, String> {
    let authority = text.parse::<Authority>().ok();
    let is_complete =
        |authority: Authority| !authority.host().is_empty() && authority.port_u16() > Some(0);
    if authority.is_some_and(is_complete) {
        Ok(text.to_owned())
    } else {
        Err("expected host:port, with an IPv6 address in brackets".to_owned())
    }
}

/// `maille ca`
#[derive(Args, Debug)]
pub struct Ca {
    #[command(subcommand)]
    pub action: CaAction,
}

/// The subcommands of `maille ca`.
#[derive(Debug, Subcommand)]
pub enum CaAction {
    /// Show the root and issuing certificates.
    Roots {
        /// Print the root certificates as PEM instead.
        #[arg(long)]
        pem: bool,
    },
    /// Show the issuance log.
    ///
    /// The log records every issued certificate. Records are retained long after the certificate
    /// expires (`keepIssuance` in the controller configuration).
    Log {
        /// Start at this record number.
        #[arg(long, default_value_t = 0, value_name = "NUMBER")]
        from: u64,
        /// Show only certificates for this identity.
        #[arg(
            long,
            default_value = "",
            hide_default_value = true,
            value_name = "SPIFFE ID"
        )]
        identity: String,
        /// Show only certificates issued within this period, such as 30m, 24h or 30d.
        #[arg(long, value_name = "DURATION", value_parser = duration::positive_seconds)]
        since: Option<Duration>,
    },
    /// Verify the hash chain of the issuance log.
    ///
    /// Recomputes the chain over the retained records and compares its head with the committed
    /// head.
    Verify,
    /// Revoke a certificate or an identity throughout the mesh.
    ///
    /// Its open connections close within seconds, and it no longer receives certificates or
    /// configuration. See `docs/reference/certificates.md` for the effect on each type of client.
    /// With --wait, the command also waits for the proxies of peered meshes.
    Revoke(Revoke),
    /// List the revocations that are still in effect.
    Revoked,
    /// Undo a revocation.
    Unrevoke {
        /// The certificate or identity, as for `maille ca revoke`.
        #[arg(value_name = "CERTIFICATE|SPIFFE ID")]
        subject: String,
    },
    /// Rotate the root CA, without restarts or failed handshakes.
    ///
    /// This command starts the rotation, and the controllers complete it automatically. They
    /// distribute the new root, start signing with it once all proxies trust it, and remove the old
    /// root after its last certificate expires. See `docs/reference/certificates.md` for what each
    /// phase waits for.
    Rotate {
        /// Abort the rotation and remove the new root. This is possible only until the new root
        /// starts signing. Also withdraws a request to an external CA.
        #[arg(long)]
        abort: bool,
        /// Generate a self-signed root, although an external CA signed the current one.
        #[arg(long, conflicts_with = "abort")]
        self_signed: bool,
    },
    /// Print a certificate signing request for the next root CA, for your own CA to sign.
    ///
    /// The key is generated in the cluster and never leaves it. The request is for the same key
    /// until `maille ca import` or `maille ca rotate --abort`. See `docs/guides/external-ca.md`.
    Request {
        /// The subject to request, such as `/DC=com/DC=example/CN=Mesh CA`. Without a `CN`, one is
        /// generated.
        #[arg(long)]
        subject: Option<String>,
    },
    /// Rotate to the root CA that your own CA has signed.
    ///
    /// Takes the certificate for `maille ca request`, and those of the CAs above it, in any order.
    /// If one is unusable, nothing changes.
    Import {
        /// Certificates or PKCS#7 bundles (`.p7b`) in PEM or DER, or `-` for standard input.
        #[arg(required = true, value_name = "FILE")]
        files: Vec<PathBuf>,
    },
    /// Show the progress of a root CA rotation, and what it is waiting for.
    Rotation,
    /// Replace the cluster's secrets: the key-encryption key, the data key and the peer CA.
    ///
    /// Every controller must be running. Your admin directory gets a new certificate, and all
    /// other administrator certificates stop working. The old secrets are deleted, so keep a copy
    /// for earlier snapshots. If the command is interrupted, run it again. See
    /// `docs/guides/rotate-secrets.md`.
    RotateSecrets {
        /// An attacker has the old secrets, and so the root CA's key. Until that root is rotated
        /// out, renew only certificates that are in the issuance log.
        #[arg(long)]
        compromised: bool,
    },
    /// Change the trust domain, without restarts or failed requests.
    ///
    /// All proxies first accept the new name, and then renew their certificates. The earlier name
    /// stays valid within this mesh, so policies and configuration files need no change. If the
    /// command is interrupted, run it again.
    ChangeTrustDomain {
        /// The new trust domain, such as `east.example.com`.
        name: String,
        /// Do not wait for disconnected proxies. Those that still run reject the new certificates
        /// until they reconnect.
        #[arg(long)]
        force: bool,
        /// How long to wait for the proxies.
        #[arg(long, default_value = "5m", value_name = "DURATION", value_parser = duration::positive_seconds)]
        wait: Duration,
    },
}

/// `maille ca revoke`
#[derive(Args, Debug)]
pub struct Revoke {
    /// A certificate's SHA-256 or serial number (see `maille ca log -o wide`), or a SPIFFE ID to
    /// revoke all of its certificates. An administrator's ID is
    /// `spiffe://<trust domain>/admin/<name>`.
    #[arg(value_name = "CERTIFICATE|SPIFFE ID")]
    pub subject: String,
    /// The reason. It is recorded, and reported to the revoked client.
    #[arg(long, value_name = "TEXT")]
    pub reason: String,
    /// How long an identity stays revoked, such as 90s, 12h or 7d. By default, until
    /// `maille ca unrevoke`. A certificate stays revoked until it expires.
    #[arg(long = "for", value_name = "DURATION", value_parser = duration::positive_seconds)]
    pub lifetime: Option<Duration>,
    #[command(flatten)]
    pub wait: Wait,
}

/// `maille proxies`
#[derive(Args, Debug)]
pub struct Proxies {
    /// Instead, list the xDS resources sent to this proxy, each with its status: ACKED, NACKED
    /// (with the proxy's error), REQUESTED (no response yet) or DOES_NOT_EXIST. Queries every
    /// controller. `-o json` includes the resource contents, unless the mesh has changed since they
    /// were sent. The controllers also serve this data as CSDS (`envoy.service.status.v3`) on their
    /// admin port and socket.
    #[arg(long, value_name = "NAMESPACE/WORKLOAD")]
    pub config: Option<String>,
    /// List only the proxies in this namespace.
    #[arg(short, long, value_name = "NAME")]
    pub namespace: Option<String>,
    /// List the proxies in all namespaces. This is the default.
    #[arg(short = 'A', long, conflicts_with = "namespace")]
    pub all_namespaces: bool,
}

/// `maille proxy`
#[derive(Args, Debug)]
pub struct Proxy {
    /// The sidecar's admin address. The sidecar listens on the loopback interface of its host or
    /// network namespace.
    #[arg(
        long,
        default_value = "127.0.0.1:4790",
        global = true,
        value_name = "HOST:PORT"
    )]
    pub address: String,
    /// Query the sidecar of this pod instead, through the Kubernetes API server. KIND/NAME, such
    /// as `deploy/api`, selects one pod of a Deployment, StatefulSet, DaemonSet, ReplicaSet, Job or
    /// Service.
    #[arg(
        long,
        global = true,
        value_name = "POD|KIND/NAME",
        conflicts_with = "address"
    )]
    pub pod: Option<String>,
    /// The pod's namespace [default: that of the kubeconfig context]
    #[arg(
        short,
        long,
        default_value = "",
        hide_default_value = true,
        global = true,
        value_name = "NAME"
    )]
    pub namespace: String,
    #[command(subcommand)]
    pub action: ProxyAction,
}

/// The subcommands of `maille proxy`.
#[derive(Debug, Subcommand)]
pub enum ProxyAction {
    /// Show the configuration that the sidecar received from the control plane.
    Config,
    /// Show the sidecar's identity, what it is waiting for, its controller and its mesh index.
    Status,
    /// Show the sidecar's metrics in the Prometheus text format.
    Metrics,
    /// Show the log of a pod's proxy, which is its sidecar or is run by the node daemon.
    Logs {
        /// Keep printing new lines.
        #[arg(short, long)]
        follow: bool,
    },
    /// Show the sidecar's log filter, or set it until the next restart.
    LogLevel {
        /// A level (`info`) or a filter (`info,maille_proxy::xds=debug`).
        filter: Option<String>,
    },
}

/// `maille snapshot`
#[derive(Args, Debug)]
pub struct Snapshot {
    #[command(subcommand)]
    pub action: SnapshotAction,
}

/// The subcommands of `maille snapshot`.
#[derive(Debug, Subcommand)]
pub enum SnapshotAction {
    /// Save a consistent snapshot of the mesh to a file. Private keys in the snapshot are
    /// encrypted.
    Save {
        /// The file to create. It must not exist.
        #[arg(value_name = "FILE")]
        file: PathBuf,
    },
    /// Save a snapshot under a new name in a directory, then delete the oldest ones. Fails without
    /// a quorum. Scheduled backups run this command.
    ///
    /// The new file is complete by itself. The older ones lose the issuance records that it
    /// repeats. If it does not fit, the oldest ones are deleted first, but never the newest.
    Backup {
        /// The directory. It must exist.
        #[arg(value_name = "DIR")]
        directory: PathBuf,
        /// The number of this mesh's backups to retain, including the new one.
        #[arg(long, value_name = "COUNT", default_value_t = 7, value_parser = clap::value_parser!(u16).range(1..))]
        keep: u16,
    },
    /// Show the contents of a snapshot file and verify its integrity. Works offline, on Linux only.
    Inspect {
        /// The snapshot file.
        #[arg(value_name = "FILE")]
        file: PathBuf,
    },
    /// Restore a snapshot into a controller's empty data directory, as the first member of a new
    /// cluster (Linux only).
    Restore {
        /// The snapshot file.
        #[arg(value_name = "FILE")]
        file: PathBuf,
        /// The configuration file of the controller that will start from the snapshot.
        #[arg(short, long, value_name = "FILE")]
        config: PathBuf,
    },
}

/// `maille completions`
#[derive(Args, Debug)]
pub struct Completions {
    /// The shell to generate the script for.
    #[arg(value_enum)]
    pub shell: clap_complete::Shell,
}

/// `maille version`
#[derive(Args, Debug)]
pub struct Version {
    /// Show only the CLI's version, without contacting a controller.
    #[arg(long)]
    pub client: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_controller_address_needs_a_host_and_a_port() {
        for valid in ["mesh.example.com:4700", "10.0.0.1:4700", "[fd00::1]:4700"] {
            assert_eq!(parse_address(valid).as_deref(), Ok(valid));
        }
        for invalid in [
            "",
            "mesh.example.com",
            "mesh:0",
            "mesh:70000",
            "fd00::1:4700",
            ":4700",
        ] {
            assert!(parse_address(invalid).is_err(), "{invalid} was accepted");
        }
    }
}
