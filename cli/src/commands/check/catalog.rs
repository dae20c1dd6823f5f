//! The list of all checks, each with its cause and remedy. `maille check --list` prints it, and
//! docs/reference/checks.md is generated from it. A test requires that each entry has a test which
//! makes it fail.

#[cfg(test)]
mod page;

use cli_core::failure::Outcome;
use cli_core::printer::{Printer, Rows};
use serde::{Serialize, Serializer};

/// The page that explains every check.
const PAGE: &str = "docs/reference/checks.md";

/// The situation in which a check runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scope {
    /// With `--pre`.
    Pre,
    /// When the controllers run on Kubernetes.
    Kubernetes,
    /// For every mesh.
    Mesh,
    /// With `--proxy`.
    Proxy,
}

macro_rules! checks {
    ($($scope:ident $group:literal { $(
        $id:ident $name:literal $(as $display:literal)?
            verifies: $verifies:literal
            cause: $cause:literal
            remedy: $remedy:literal
    )* })*) => {
        /// A check of `maille check`.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub(super) enum CheckId {
            $($($id,)*)*
        }

        /// One entry for each `CheckId`, in the same order.
        const CATALOG: &[Entry] = &[$($(Entry {
            id: CheckId::$id,
            name: $name,
            display_name: [$($display,)? $name][0],
            scope: Scope::$scope,
            group: $group,
            verifies: $verifies,
            cause: $cause,
            remedy: $remedy,
        },)*)*];
    };
}

checks! {
    Pre "cluster" {
        KubernetesVersion "kubernetes-version"
            verifies: "Kubernetes is recent enough"
            cause: "The API server is older than 1.30. Maille needs native sidecar containers and \
                `preStop` sleep hooks."
            remedy: "Upgrade Kubernetes."
        Permissions "rights" as "permissions"
            verifies: "you may create everything that an installation needs"
            cause: "RBAC does not let you create the listed resources."
            remedy: "Ask a cluster administrator to apply the output of `maille install`."
        Storage "storage"
            verifies: "there is a default storage class"
            cause: "No StorageClass is the default, so the controllers would get no volumes."
            remedy: "Install with `--set storage.class=NAME`. For an evaluation, `--set \
                storage.memory=true` needs no volume."
        PodSecurity "pod-security"
            verifies: "no Pod Security level forbids the init container"
            cause: "A namespace enforces the level `baseline` or `restricted`. Both forbid \
                NET_ADMIN, which the init container needs."
            remedy: "To mesh that namespace, install the CNI plugin, or set its level to \
                `privileged`. See docs/guides/cni.md."
        OtherMeshes "other-meshes"
            verifies: "no other mesh injects sidecars"
            cause: "The cluster has the injection webhook of Linkerd, Istio, Consul or Kuma. A pod \
                can join only one mesh."
            remedy: "Enable the injection of only one mesh in each namespace. See \
                docs/guides/migration.md."
        ClusterClocks "clocks"
            verifies: "this machine and the nodes agree with the API server's clock"
            cause: "This machine's clock differs from the API server's by more than 30 seconds, or \
                a node's is that far ahead. Certificates need clocks that agree."
            remedy: "Enable time synchronization (NTP) on the listed machines."
        NotInstalled "not-installed"
            verifies: "Maille is not installed yet"
            cause: "The cluster has controllers already, or a deleted installation has left its \
                webhooks."
            remedy: "Change an installation with `maille upgrade`. For leftover webhooks, install \
                again, or run the `kubectl delete` command of the finding."
        NodeVersions "node-versions"
            verifies: "all kubelets are recent enough"
            cause: "A kubelet is older than 1.30. Pods with sidecars fail to start there, or drop \
                requests when they terminate."
            remedy: "Upgrade the listed nodes."
        Architectures "architectures"
            verifies: "all nodes have the same architecture"
            cause: "The nodes have different architectures, and `make images` builds only for the \
                local one."
            remedy: "Provide images for every architecture. See \
                docs/guides/install-kubernetes.md."
        ClusterDomain "cluster-domain"
            verifies: "the cluster domain is the chart's default"
            cause: "The kubelet's domain is not `cluster.local`, so the controllers' names would \
                not resolve."
            remedy: "Install with `--set clusterDomain=DOMAIN`."
        SidecarsAllowed "sidecars-allowed"
            verifies: "the namespace admits a pod with a sidecar"
            cause: "The namespace rejected a dry run of a meshed pod, for example by Pod Security, \
                a quota or a policy engine. The finding quotes the rejection."
            remedy: "If the init container is rejected, install the CNI plugin, or allow NET_ADMIN \
                and NET_RAW. If the sidecar is, set the missing field in `injector.defaults`, or \
                exempt Maille's images. GKE Autopilot needs `--workload-policies=allow-net-admin`. \
                See docs/reference/platforms.md."
        Eks "eks"
            verifies: "an EKS cluster has EC2 nodes, and no overlay network"
            cause: "All nodes are on Fargate, where pods cannot redirect traffic. Or the pods are \
                on an overlay network, where the API server cannot reach webhooks."
            remedy: "For Fargate, add an EC2 node group, and remove the namespaces to mesh from \
                the Fargate profiles. For an overlay, install with `--set hostNetwork=true`."
        OpenShift "openshift"
            verifies: "the cluster does not need the settings for OpenShift"
            cause: "The cluster runs OpenShift, where pods cannot redirect their own traffic. This \
                check always warns there."
            remedy: "Install the CNI plugin, and then Maille with `--set \
                openshift=true,cni.enabled=true`. See docs/reference/platforms.md."
        NetworkPolicies "network-policies"
            verifies: "no NetworkPolicy would block sidecars"
            cause: "A NetworkPolicy would block TCP 4700 from sidecars to the controllers."
            remedy: "Allow that egress before you inject sidecars. See \
                docs/guides/network-policies.md."
    }
    Kubernetes "installation" {
        ControllersRun "controllers-run"
            verifies: "all controller pods are ready"
            cause: "The StatefulSet `maille-controller` is missing or being updated, or one of its \
                pods is not ready. The finding gives each pod's reason."
            remedy: "Run `kubectl describe` and `kubectl logs` on the pod. If Maille is in another \
                namespace, pass `--control-plane-namespace`."
        WebhooksRegistered "webhooks-registered"
            verifies: "the webhooks exist and have a caBundle"
            cause: "A webhook configuration is missing, has no `caBundle`, or belongs to a deleted \
                installation."
            remedy: "Apply the output of `maille upgrade`. The leader then writes the `caBundle`; \
                read its log if it does not. Delete leftover webhooks with the command of the \
                finding."
        WebhooksCalled "webhooks-called"
            verifies: "the API server can call the webhooks"
            cause: "The API server cannot reach a controller, so it rejects pods that need a \
                sidecar."
            remedy: "Let the API server reach TCP 8443 of the controller pods. See \
                docs/reference/platforms.md."
        KindsCurrent "kinds-current"
            verifies: "Maille's CRDs are installed and up to date"
            cause: "A CRD is missing, or older than this CLI. Kubernetes drops the fields that a \
                CRD lacks."
            remedy: "Apply the output of `maille install --crds`, or upgrade the Helm release \
                `maille-crds`."
        GatewayApi "gateway-api"
            verifies: "a supported Gateway API is installed (also with --pre)"
            cause: "The Gateway API CRDs are missing, or serve no version that the controllers \
                support. Or Linkerd installed them, so that `linkerd uninstall` would delete them \
                with all routes."
            remedy: "To use routes, install a Gateway API release that serves a supported version. \
                For Linkerd's CRDs, run the `kubectl label` command of the finding."
        SocketBalancing "socket-balancing"
            verifies: "proxies see the Service address that an application dials"
            cause: "A probe shows that the network plugin replaces a Service's address with a \
                pod's before the proxy sees it. Routes and policies for Services then have no \
                effect."
            remedy: "Turn off socket load balancing for pods in the network plugin. See \
                docs/reference/platforms.md."
        GlobalServices "global-services"
            verifies: "Cilium publishes its remote endpoints (also with --pre)"
            cause: "Meshed clients do not reach the remote endpoints of a global Service of Cilium \
                Cluster Mesh, or they ignore its `service.cilium.io/affinity`."
            remedy: "Set `clustermesh.enableEndpointSliceSynchronization=true` in Cilium's values, \
                and annotate the Service with \
                `service.cilium.io/global-sync-endpoint-slices=true`. Those calls are plaintext. \
                To prefer one cluster, peer the meshes. See docs/guides/multicluster.md."
        ServicesSeen "services-seen"
            verifies: "Cilium or Calico does not hide Services (also with --pre)"
            cause: "The settings of Cilium or Calico enable socket load balancing in pods, so \
                routes and policies for Services have no effect."
            remedy: "For Cilium, set `socketLB.hostNamespaceOnly=true`, and restart its agents. \
                For Calico, set `bpfConnectTimeLoadBalancing: Disabled` and \
                `bpfHostNetworkedNATWithoutCTLB: Enabled`. The finding names the object to edit."
        NodesRedirect "nodes-redirect"
            verifies: "the CNI plugin, if enabled, is ready on every node"
            cause: "The CNI plugin is not ready on a node, or its installer fails. New pods with \
                sidecars cannot start there."
            remedy: "Inspect the pods with the label `app.kubernetes.io/name=maille-cni`, or apply \
                the output of `maille install-cni` with your values. See docs/guides/cni.md."
        CniChaining "cni-chaining"
            verifies: "Cilium does not remove the CNI plugin (also with --pre)"
            cause: "Cilium removes other plugins from the CNI configuration, including Maille's."
            remedy: "Set `cni.exclusive=false` in Cilium's values, and restart its agents."
        IngressesServed "ingresses-served"
            verifies: "every Ingress of Maille's classes has an address"
            cause: "An Ingress is refused, or its Gateway has no address."
            remedy: "Correct the problem that `kubectl describe ingress` shows. See \
                docs/reference/ingress.md."
        IngressesProtected "ingresses-protected"
            verifies: "no request can get past the restrictions of an Ingress"
            cause: "Requests may get past the restrictions of an Ingress, for example because the \
                Gateway does not admit its namespace."
            remedy: "Close the gap that `kubectl describe ingress` shows. See \
                docs/reference/ingress.md#protection-gaps."
        GkeHealthChecks "gke-health-checks"
            verifies: "no health check of GKE's Ingress depends on a rewritten probe"
            cause: "GKE derives a health check from the readiness probe, and cannot read the path \
                and host of a probe that the injector has rewritten."
            remedy: "Set `healthCheck.requestPath` in a BackendConfig. Or admit plaintext probes, \
                and annotate the pods with `config.maille.dev/rewrite-readiness-probes: disabled`. \
                See docs/reference/injection.md."
        RoutesParsed "routes-parsed"
            verifies: "no invalid route leaves its requests to other routes"
            cause: "An HTTPRoute or a GRPCRoute is invalid, so its last valid version or another \
                route serves its requests."
            remedy: "Correct the field that `kubectl describe` shows in the route's status."
        PoliciesAttached "policies-attached"
            verifies: "no recent change has taken traffic from a policy"
            cause: "A recent edit has taken traffic from a policy, and the controller has recorded \
                the event `PolicyDetached`."
            remedy: "Undo the edit, or update the policy's target. If the loss is intended, delete \
                the events with the command of the finding. See \
                docs/reference/detached-policies.md."
        PoliciesWatched "policies-watched"
            verifies: "the leader can watch everything that policies depend on"
            cause: "The leader cannot watch the listed Kubernetes resources, so their changes do \
                not take effect."
            remedy: "Read the error in the leader's log. If a permission is missing, apply the \
                installation again."
        RootsSpread "roots-spread"
            verifies: "webhooks and namespaces have the current roots"
            cause: "A webhook's `caBundle`, or a namespace's ConfigMap `maille-roots`, differs \
                from the current root certificates."
            remedy: "The leader normally updates them within seconds. If it does not, read its \
                log."
        PlaintextAllowed "plain-text-taken" as "plaintext-allowed"
            verifies: "strict mTLS blocks no webhook or external client"
            cause: "Strict mTLS rejects a client that cannot have a sidecar: the API server, a \
                load balancer, or a client outside the cluster."
            remedy: "Add a `Permissive` override for the port to `mtls.overrides` in MeshSettings, \
                and leave the port out of any `RequireMTLS` policy. See \
                docs/guides/strict-mtls.md."
        ImportsPublished "imports-published"
            verifies: "every import from a peered mesh has a ServiceImport"
            cause: "An imported Service has no ServiceImport in Kubernetes, so the cluster's DNS \
                cannot serve its name."
            remedy: "Install the ServiceImport CRD, or delete another controller's object of that \
                name."
        PoliciesMigrated "policies-migrated"
            verifies: "no pod has lost a security policy of Linkerd or Istio"
            cause: "A security policy of Linkerd or Istio selects a meshed pod, and no policy of \
                Maille replaces it. Or the applied output of `maille migrate linkerd` is out of \
                date."
            remedy: "Apply the current output of `maille migrate linkerd`, or write the policy \
                that the finding names. To accept the gap, list the policy in the namespace's \
                annotation `maille.dev/acknowledged-policies`. See \
                docs/reference/other-meshes.md."
    }
    Mesh "controllers" {
        ControllersRespond "controllers-answer" as "controllers-respond"
            verifies: "every listed controller responds"
            cause: "A controller is down or unreachable, or the endpoints file lists one that is \
                gone."
            remedy: "Start the controller, or remove it from the endpoints file. A host's \
                controller that was removed, or has lost files, needs the output of `maille token \
                create --controller` in its `joinTokenFile`, no `bootstrapExpect`, and a restart."
        OneLeader "one-leader"
            verifies: "a quorum confirms one leader"
            cause: "A controller cannot reach a leader with a quorum, or the controllers name \
                different leaders."
            remedy: "Start a majority of the voters, and let them reach each other on the peer \
                port. If a majority have lost their data, see docs/guides/disaster-recovery.md."
        LeaderStable "leader-stable"
            verifies: "running leaders are not replaced again and again"
            cause: "In ten minutes, more than two elections replaced a leader that was still \
                running. Writes wait during each election."
            remedy: "Give the controllers more CPU, a faster disk or a better network, or raise \
                their `raftMultiplier`, for example to 5."
        OneCluster "one-cluster"
            verifies: "all listed controllers belong to one cluster"
            cause: "The endpoints belong to different Raft clusters."
            remedy: "List only one cluster's controllers in the endpoints file."
        SameMesh "same-mesh"
            verifies: "the controllers' states are identical"
            cause: "Two controllers have different state at the same index. This is a bug."
            remedy: "Save a snapshot from each controller, and report it. See \
                docs/guides/bug-report.md."
        ControllerClocks "clocks"
            verifies: "the controllers agree with this machine's clock"
            cause: "A controller's clock differs from this machine's by more than two seconds. \
                Certificates and leases need clocks that agree."
            remedy: "Enable time synchronization (NTP) on both machines."
        ClusterTime "cluster-time"
            verifies: "no wrong clock has left the replicated time in the future"
            cause: "A wrong clock has moved the replicated time more than five minutes ahead, so \
                tokens and revocations expire early."
            remedy: "Correct the clocks. Then wait until they catch up, or run `maille-controller \
                recover`. Repeat any temporary revocation. See docs/guides/disaster-recovery.md."
        Rollout "rollout"
            verifies: "no staged rollout is open"
            cause: "A staged rollout is open, and blocks other writes to its objects."
            remedy: "Finish or abort it with `maille rollout`. See \
                docs/guides/staged-rollouts.md."
        KeysUnsealed "keys-unsealed"
            verifies: "every controller can decrypt the root key"
            cause: "A controller cannot decrypt the root key, or has no issuing certificate. It \
                cannot sign certificates."
            remedy: "Configure this cluster's key-encryption key on that controller. If it only \
                lacks the certificate, read its log."
        SecretsCurrent "secrets-current"
            verifies: "every controller has stored the current secrets, and no others"
            cause: "A rotation of the secrets is unfinished, so the old ones still work. Or the \
                stored secrets lack the current key-encryption key."
            remedy: "Finish the rotation with `maille ca rotate-secrets`, or copy the current \
                secrets to the place that the finding names. Keep deployment tools from restoring \
                older ones. See docs/guides/rotate-secrets.md."
        DiskSpace "disk-space"
            verifies: "every controller has free disk space for writes"
            cause: "A controller's disk is full, or nearly full. A leader with a full disk rejects \
                writes, except for certificates and revocations."
            remedy: "Free up space, or enlarge the volume."
        DataIntact "data-intact"
            verifies: "no file has been deleted from a controller's data directory, and no \
                issuance record is lost"
            cause: "Files of a running controller have been deleted or truncated, so a restart \
                would lose its data. A warning means that the only copy of old issuance records \
                was in corrupt or deleted tables."
            remedy: "For deleted files, run `maille snapshot save` now. Then replace the data of \
                one controller at a time, or restore that snapshot. See \
                docs/guides/disaster-recovery.md. For lost records, keep the earlier backups. The \
                warning ends when the records would have been pruned."
        ControllerMemory "controller-memory"
            verifies: "no controller is near its memory limit"
            cause: "A controller is short of memory. It first drops statistics and taps, and then \
                rejects proxies."
            remedy: "Raise the chart's `resources.limits.memory` or systemd's `MemoryMax`, or add \
                controllers."
        BackupRecent "backup-recent"
            verifies: "the last backup is no older than `backupMaxAge`, and follows the last \
                rotation"
            cause: "No backup is recorded within `backupMaxAge`, or since a rotation of the secrets \
                or of the root CA. Or a wrong clock has dated the last one in the future."
            remedy: "Schedule backups, or run the CronJob or the systemd service `maille-backup` \
                and read its log. See docs/guides/backup-and-restore.md."
        MembersReachable "members-reachable"
            verifies: "the leader reaches every member"
            cause: "A member is down, or partitioned from the leader."
            remedy: "Start it, or restore its network. If it is permanently lost, use `maille \
                members remove` on hosts, and follow the finding of `controllers-run` on \
                Kubernetes."
        MembersCurrent "members-current"
            verifies: "no member lags behind the leader"
            cause: "A member is more than 1,000 log entries behind the leader."
            remedy: "Wait if it was down or has just joined. Otherwise, give it a faster disk, \
                more CPU or a better network."
        OneMayFail "one-may-fail"
            verifies: "the quorum survives the loss of one more voter"
            cause: "The quorum is lost, or one more failure would lose it. Without a quorum, the \
                mesh cannot be changed and no certificates are issued."
            remedy: "Start the missing controllers, and run at least three. Add them with `maille \
                upgrade --set replicas=3` on Kubernetes, and with `maille token create \
                --controller` on hosts."
        OneVersion "one-version"
            verifies: "all controllers run the same version"
            cause: "The controllers run different versions or builds."
            remedy: "Finish the upgrade. See docs/guides/upgrade.md."
        SameVersionHere "same-version-here"
            verifies: "this CLI has the controllers' version"
            cause: "No controller has this CLI's version and feature level."
            remedy: "Use the CLI of the controllers' release. See docs/guides/install-cli.md."
        UpgradeFinalized "upgrade-finalized"
            verifies: "no upgrade is waiting to be finalized"
            cause: "An upgrade is in progress, or can still be rolled back. Its new features are \
                not in effect yet. The check fails if a controller no longer serves the mesh's \
                feature level."
            remedy: "Upgrade all controllers, and run `maille upgrade finalize`. To keep the \
                option of a rollback, set the label `maille.dev/hold-feature-level` on \
                MeshSettings. See docs/guides/upgrade.md."
        Finalization "finalization"
            verifies: "the controller reports no change that waits for finalization"
            cause: "The new feature level changes a default on which the traffic of the listed \
                objects depends. While there are findings, the upgrade is not finalized by itself."
            remedy: "To keep the present behaviour, edit the objects as the finding says. To \
                accept the changes, run `maille upgrade finalize`. See docs/guides/upgrade.md."
    }
    Mesh "certificates" {
        RootsValid "roots-valid"
            verifies: "the root CA is valid for at least 30 more days"
            cause: "The active root expires within 30 days, a compromised root is still trusted, \
                or the mesh has no root yet."
            remedy: "Run `maille ca rotate`. For a root that is signed by hand, use `maille ca \
                request` and `maille ca import`. `maille ca rotation` shows what a rotation waits \
                for. See docs/guides/certificates.md."
        RootsRenew "roots-renew"
            verifies: "the root CA's renewal by an external CA has not failed"
            cause: "The external CA has failed to sign the root, a controller cannot log in to it, \
                or a request awaits your signature. Or the controllers have different `externalCA` \
                sections."
            remedy: "Correct the error in the finding, and give all controllers the same section. \
                If the CA stays down, sign the request by hand. See docs/guides/external-ca.md."
        PeersCurrent "peers-current"
            verifies: "every peered mesh has this mesh's roots and revocations"
            cause: "A peered mesh is unreachable, or it or its proxies lack this mesh's current \
                roots or revocations. It may still admit a revoked workload."
            remedy: "Restore the link in both directions, and run `maille check` in that mesh to \
                find its lagging proxies. See docs/concepts/peering.md."
        CertificatesValid "certificates-valid"
            verifies: "no workload certificate has expired"
            cause: "A workload's certificate has expired."
            remedy: "Let its proxy reach a controller, which renews the certificate within \
                `renewExpiredFor`. After that period, give the workload a new token from `maille \
                token create`."
        CertificatesRenew "certificates-renew"
            verifies: "no certificate renewal is overdue"
            cause: "A workload's certificate expires within the hour, and has not been renewed."
            remedy: "Read the error of the renewal in the proxy's log."
        AdministratorValid "administrator-valid"
            verifies: "your admin certificate does not expire soon"
            cause: "Your admin certificate expires within 30 days, and is not renewed \
                automatically."
            remedy: "Issue a new one with `maille-controller admin-certificate` on a host that has \
                the secrets. See docs/guides/admin-access.md."
    }
    Mesh "proxies" {
        ProxiesAdmitted "proxies-admitted"
            verifies: "the controllers refuse no proxy with an unrevoked certificate"
            cause: "A proxy's certificate is too old to renew, or is from another mesh with this \
                root. Or the proxy's feature level is below 5, or it claims a configuration that \
                the controllers never had. Or a host may not register its name or its labels."
            remedy: "For an expired certificate, give the host a new token from `maille token \
                create`, and restart its proxy. For a feature level below 5, upgrade the proxy, \
                restart its pod, or roll the controllers back. For a name or labels, see \
                docs/guides/fleets.md. The other causes may mean that the \
                controllers have lost state, so follow the finding. See \
                docs/guides/disaster-recovery.md."
        ProxiesConnected "proxies-connected"
            verifies: "every registered workload is connected"
            cause: "A registered workload has no connection to a controller that responded."
            remedy: "Start its proxy, or read in its log why it cannot connect. If a controller is \
                down, fix that first. Remove a silent host that is gone with `maille delete \
                workload`."
        ProxiesCurrent "proxies-current"
            verifies: "no proxy lags"
            cause: "A proxy has not acknowledged a change for more than 30 seconds."
            remedy: "Check that its process runs, or restart it."
        ProxiesAccept "proxies-accept"
            verifies: "no proxy rejects its configuration"
            cause: "A proxy has rejected an update, and keeps its previous configuration."
            remedy: "Correct the object that the error names, or revert the change."
        ProxyFeatureLevel "proxies-read" as "proxy-feature-level"
            verifies: "all proxies support the mesh's feature level"
            cause: "A proxy is older than the controllers, so it lacks newer features."
            remedy: "Restart the workload with the current sidecar version."
        EnvoyScope "envoy-scope"
            verifies: "no Envoy is about to outgrow its memory"
            cause: "An Envoy gets every Service of the mesh, or of a wide scope, and has 2,000 xDS \
                resources or more. It needs about 140 MiB for those."
            remedy: "List the Services that the workload calls in the annotation \
                `config.maille.dev/scope` and restart its pods, or in the `scope` of its Workload."
        ProxiesEnforce "proxies-enforce"
            verifies: "connected proxies can enforce their policies"
            cause: "A connected proxy does not support a policy. It denies the traffic of a \
                security policy, and ignores any other. Or a host does not redirect the egress \
                that the mode `Deny` forbids."
            remedy: "Upgrade the proxy, give the workload a native sidecar, or change the policy. \
                See docs/reference/client-support.md."
        HostRules "host-rules"
            verifies: "no host reports lost redirection rules or an overridden firewall"
            cause: "A host's redirection rules are missing, or were lost within the last hour. Or \
                its firewall forwards a port past the proxy, or does not apply to redirected \
                connections."
            remedy: "Read `journalctl -u maille-init-watch` on the host, and follow the finding. \
                Make the firewall flush only its own rules. See docs/reference/redirection.md."
        HostPortsRestricted "host-ports-restricted"
            verifies: "the mesh port leads no client past a host's firewall"
            cause: "A host needs TCP 4743, through which any meshed client reaches its other \
                ports, including those that a firewall closes."
            remedy: "Select these hosts with an Allow AuthorizationPolicy, or remove their need \
                for that port and close it. See docs/guides/network-policies.md."
    }
    Mesh "objects" {
        ObjectsWork "objects-work"
            verifies: "every accepted policy, route and Gateway can work"
            cause: "An object was accepted, but cannot work as written. For example, a policy \
                conflicts with an older one, or a JWTPolicy's keys cannot be fetched."
            remedy: "Correct the problem that the finding gives for each object. `maille describe` \
                shows the object with its status."
        PoliciesHold "policies-hold"
            verifies: "every policy has its target, and no route leads past it"
            cause: "A policy has lost its target, or a route or a failover sends its traffic to a \
                backend that lacks the policy. Or a host does not redirect a protected port."
            remedy: "Restore the target, or delete the policy. Give a backend an equal policy, \
                or accept the gap with `routedBackends`. See docs/reference/routed-backends.md."
    }
    Mesh "traffic" {
        GatewaysRun "gateways-run"
            verifies: "every Gateway has a ready proxy"
            cause: "A Gateway has listeners, but none of its proxies runs and is ready, so its \
                clients cannot connect."
            remedy: "On a host, start `maille-proxy gateway`, or read its log. On Kubernetes, \
                inspect the Gateway's pods. See docs/guides/gateway.md."
        ServicesHealthy "services-healthy"
            verifies: "every Service in use has a healthy endpoint and serves some calls"
            cause: "A Service port has no healthy endpoint, or all of a Service's recent calls \
                have failed. A Service on Kubernetes, or one without endpoints, may be scaled to \
                zero, so it is listed only while calls to it fail. Denied calls do not count, and \
                neither do those that still wait: the dashboard and `maille why` show both."
            remedy: "Correct the cause that the finding gives. `maille get service NAME -o yaml` \
                shows the endpoints, and `maille routes` the errors."
        ReplicasServe "replicas-serve"
            verifies: "no replica is ejected, or fails most of its requests"
            cause: "In the last ten seconds, clients ejected a replica, or most of its requests \
                failed."
            remedy: "Read the application's log. `maille routes` shows the errors."
    }
    Proxy "pods" {
        NamespacesUnderstood "namespaces-understood"
            verifies: "namespaces have valid injection settings"
            cause: "A namespace has an invalid injection label or annotation, so its pods are \
                rejected or get no sidecar."
            remedy: "Correct it with `kubectl label` or `kubectl annotate`. See \
                docs/reference/annotations.md."
        PodsAdmitted "pods-admitted"
            verifies: "no quota or admission rule rejects meshed pods"
            cause: "The API server rejects the pods of a meshed workload. The finding quotes the \
                rejection."
            remedy: "For a quota, raise it, or lower the sidecar's resources. For a Pod Security \
                level, install the CNI plugin. See docs/guides/sidecar-injection.md and \
                docs/guides/cni.md."
        PodsInjected "pods-injected"
            verifies: "every pod with injection enabled has a sidecar"
            cause: "A pod was created before injection was enabled, or the injector skipped it. \
                The check also fails if the namespace of `-n` does not exist."
            remedy: "Restart the workload with `kubectl rollout restart`. The pod's events show \
                why the injector skipped it."
        NodeDaemonsReady "node-daemons-ready"
            verifies: "a node daemon is ready, if the node mode is enabled"
            cause: "The daemon is not installed, cannot pull its image, or has another trust \
                domain or cluster domain than the controllers."
            remedy: "Apply the output of `maille install-node`, which takes those values from the \
                control plane. Otherwise, read the log of a daemon's pod."
        PodsEnrolled "pods-enrolled"
            verifies: "the node daemon has meshed every pod of the node mode"
            cause: "The node mode is not enabled, the pod's node has no ready daemon, or the \
                daemon has failed or not finished."
            remedy: "Set `node.enabled` in the chart, and apply the output of `maille \
                install-node`. Otherwise, read `maille proxy logs --pod POD`. See \
                docs/guides/node-mode.md."
        EnrolmentComplete "enrolment-complete"
            verifies: "no enrolled pod has plaintext connections, or can restart outside the mesh"
            cause: "A pod was enrolled while it ran. It keeps its earlier plaintext connections, \
                or can start before its proxy after a reboot."
            remedy: "Restart the pod. To only close those connections, annotate it with \
                `maille.dev/close-plaintext=true`."
        NodeRulesIntact "node-rules-intact"
            verifies: "no enrolled pod has recently lost its redirection rules"
            cause: "A program changed a pod's redirection rules, so traffic could bypass all \
                policies until the node daemon restored them."
            remedy: "Look for a container with NET_ADMIN that resets the pod's firewall. See \
                docs/guides/node-mode.md."
        NodeProxiesFit "node-proxies-fit"
            verifies: "no enrolled pod's proxy has recently run out of memory"
            cause: "In the last ten minutes, a pod's proxy exceeded its memory limit and was \
                killed. That closed the pod's connections."
            remedy: "Raise the pod's annotation `config.maille.dev/proxy-memory-limit`."
        NodeDaemonsFit "node-daemons-fit"
            verifies: "no node daemon runs with lowered requests"
            cause: "A node was full during an upgrade, so its daemon runs with lowered requests. \
                Its proxies get less CPU under contention."
            remedy: "Once the node has capacity, delete the daemon's pod. It hands over to a new \
                one."
        SidecarsReady "sidecars-ready"
            verifies: "every sidecar is ready"
            cause: "A sidecar or its init container fails, the sidecar is not ready after 30 \
                seconds, or the node has not started it after five minutes."
            remedy: "`kubectl describe pod POD` shows a container that cannot start, and `kubectl \
                logs POD -c maille-proxy` what the sidecar waits for."
        SidecarsCurrent "sidecars-current"
            verifies: "every sidecar runs the current image"
            cause: "A sidecar's image differs from the one that the injector would add now."
            remedy: "Restart the workload with `kubectl rollout restart`. For a Gateway, move or \
                remove its pin."
        MeshPortOpen "mesh-port-open"
            verifies: "no NetworkPolicy blocks sidecars"
            cause: "A NetworkPolicy blocks a port on which sidecars reach each other or the \
                controllers."
            remedy: "Use the application's ports, or allow TCP 4743 between meshed pods. Allow TCP \
                4700 to the controllers in either case. See docs/guides/network-policies.md."
        PortsRestricted "ports-restricted"
            verifies: "the mesh port opens no port that a NetworkPolicy closes"
            cause: "A NetworkPolicy allows TCP 4743, through which meshed clients also reach the \
                ports that it closes."
            remedy: "Switch to the application's ports, or restrict them with an \
                AuthorizationPolicy. See docs/guides/network-policies.md."
        ApplicationPorts "application-ports"
            verifies: "every sidecar can use the application's ports, if they are enabled"
            cause: "A proxy supports only the mesh port, which `mtls.port: Application` closes to \
                it."
            remedy: "Restart the pod, or upgrade its node daemon."
        ScrapePortsOpen "scrape-ports-open"
            verifies: "the mesh closes no port that Prometheus scrapes"
            cause: "No policy allows the scrapes, or strict mTLS rejects a Prometheus without a \
                sidecar. If no pod of Prometheus is found, only the latter is checked."
            remedy: "Allow Prometheus in a mesh-wide policy, and inject a sidecar into it. Without \
                one, also add a `Permissive` override for the port to `mtls.overrides` in \
                MeshSettings, and leave the port out of any `RequireMTLS` policy. See \
                docs/guides/mesh-wide-policies.md."
    }
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Entry {
    #[serde(rename = "docs", serialize_with = "serialize_link")]
    id: CheckId,
    /// The name in JSON, which never changes.
    name: &'static str,
    /// The name in tables.
    display_name: &'static str,
    scope: Scope,
    /// The name of the one row that stands for its checks while they all pass.
    group: &'static str,
    verifies: &'static str,
    /// Why the check fails or warns, in Markdown.
    cause: &'static str,
    /// What to do about it, in Markdown. The path of a page becomes a link.
    remedy: &'static str,
}

impl Entry {
    /// Returns its heading on the page. Two checks share a name, and only one is a preflight check.
    fn heading(&self) -> String {
        let is_namesake = |other: &Entry| other.id != self.id && other.name == self.name;
        if self.scope == Scope::Pre && CATALOG.iter().any(is_namesake) {
            format!("{} before installation", self.display_name)
        } else {
            self.display_name.to_owned()
        }
    }
}

fn serialize_link<S: Serializer>(id: &CheckId, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(&id.link())
}

impl CheckId {
    pub(super) fn name(self) -> &'static str {
        CATALOG[self as usize].name
    }

    pub(super) fn display_name(self) -> &'static str {
        CATALOG[self as usize].display_name
    }

    pub(super) fn group(self) -> &'static str {
        CATALOG[self as usize].group
    }

    /// Returns the path and the anchor of the check's entry in the docs.
    pub(super) fn link(self) -> String {
        let anchor = CATALOG[self as usize].heading().replace(' ', "-");
        format!("{PAGE}#{anchor}")
    }
}

impl Scope {
    pub(super) fn checks(self) -> impl Iterator<Item = CheckId> {
        let entries = CATALOG.iter().filter(move |entry| entry.scope == self);
        entries.map(|entry| entry.id)
    }

    fn name(self) -> &'static str {
        match self {
            Scope::Pre => "pre",
            Scope::Kubernetes => "kubernetes",
            Scope::Mesh => "mesh",
            Scope::Proxy => "proxy",
        }
    }
}

impl Serialize for Scope {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.name())
    }
}

/// Prints all checks.
pub(in crate::commands) fn list(printer: Printer) -> Outcome {
    printer.result(&CATALOG, || {
        let mut rows = Rows::new(["check", "scope", "verifies that"]);
        for entry in CATALOG {
            rows.push([entry.display_name, entry.scope.name(), entry.verifies]);
        }
        rows
    })
}
