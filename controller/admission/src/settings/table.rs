//! The table of settings. Parsing, validation and `docs/reference/annotations.md` are derived from
//! it.

use std::time::Duration;

use serde_json::json;
use xds_api::other_meshes::linkerd;

use super::SidecarSettings;
use super::native::{PRESERVE_SOURCE, duration, number, port_list};
use super::values::{
    bounded_duration, id, image, networks, one_of, ports, quantity, seconds, toggle,
};
use controller_core::util::telemetry::check_level;
use controller_model::kinds::AccessLog;
use controller_model::services::scope::ServiceScope;

/// The proxy's limit for `drainTimeout`.
const MAX_DRAIN_TIMEOUT: Duration = Duration::from_secs(3_600);
/// The proxy's limits for `workloadApi.lifetime`.
const WORKLOAD_API_LIFETIME: std::ops::RangeInclusive<Duration> =
    Duration::from_secs(60)..=Duration::from_secs(48 * 3_600);
/// The proxy's limits for `http.unreachableTimeout` and `tcp.deadPeerTimeout`.
const PEER_TIMEOUT: std::ops::RangeInclusive<Duration> =
    Duration::from_secs(5)..=Duration::from_secs(15 * 60);
/// The proxy's limit for `workers`.
const MAX_WORKERS: u32 = 64;

/// One setting.
pub(super) struct Setting {
    /// The name after `config.maille.dev/`.
    pub(super) name: &'static str,
    /// The value syntax, for the docs.
    pub(super) form: &'static str,
    /// The default, for the docs.
    pub(super) default: &'static str,
    /// The description, for the docs.
    pub(super) meaning: &'static str,
    /// Validates and applies a value.
    pub(super) read: fn(&mut SidecarSettings, &str) -> Result<(), String>,
}

/// Stores a value if it is valid.
fn assign<T>(target: &mut T, value: Result<T, String>) -> Result<(), String> {
    *target = value?;
    Ok(())
}

macro_rules! resource {
    ($name:literal, $of:ident, $resource:literal, $default:literal, $meaning:literal) => {
        Setting {
            name: $name,
            form: "quantity",
            default: $default,
            meaning: $meaning,
            read: |settings, text| {
                settings.$of.insert($resource, quantity(text)?);
                Ok(())
            },
        }
    };
}

macro_rules! redirection {
    ($name:literal, $read:ident, $form:literal, $meaning:literal) => {
        Setting {
            name: $name,
            form: $form,
            default: "none",
            meaning: $meaning,
            read: |settings, text| {
                settings.redirection.insert($name, $read(text)?);
                Ok(())
            },
        }
    };
}

/// A setting that only Maille's own proxy implements, as the field `$field` of its configuration.
macro_rules! native_only {
    ($name:expr, $field:expr, $parse:expr, $form:literal, $default:literal, $meaning:literal) => {
        Setting {
            name: $name,
            form: $form,
            default: $default,
            meaning: concat!($meaning, " Not available with Envoy."),
            read: |settings, text| settings.native_only.set($name, $field, text, $parse),
        }
    };
}

/// All settings, in the order of the reference page.
pub(super) const SETTINGS: &[Setting] = &[
    Setting {
        name: "proxy-image",
        form: "image reference",
        default: "`injection.proxyImage`",
        meaning: "The sidecar image.",
        read: |settings, text| assign(&mut settings.proxy_image, image(text)),
    },
    Setting {
        name: "init-image",
        form: "image reference",
        default: "`injection.initImage`",
        meaning: "The `maille-init` image.",
        read: |settings, text| assign(&mut settings.init_image, image(text)),
    },
    Setting {
        name: "envoy-image",
        form: "image reference",
        default: "`injection.envoyImage`",
        meaning: "The Envoy image, for pods with `maille.dev/sidecar: envoy`.",
        read: |settings, text| assign(&mut settings.envoy_image, image(text).map(Some)),
    },
    Setting {
        name: "image-pull-policy",
        form: "`Always`, `IfNotPresent` or `Never`",
        default: "`injection.imagePullPolicy`",
        meaning: "The pull policy for the injected images.",
        read: |settings, text| assign(&mut settings.pull_policy, text.parse()),
    },
    redirection!(
        "skip-inbound-ports",
        ports,
        "ports, such as `22,8000-8100`",
        "Application ports whose inbound traffic bypasses the sidecar."
    ),
    redirection!(
        "skip-outbound-ports",
        ports,
        "ports",
        "Destination ports whose outbound traffic bypasses the sidecar."
    ),
    redirection!(
        "skip-sources",
        networks,
        "CIDRs, such as `10.0.0.0/8,fd00::/8`",
        "Source networks whose inbound traffic bypasses the sidecar."
    ),
    redirection!(
        "skip-destinations",
        networks,
        "CIDRs",
        "Destination networks whose outbound traffic bypasses the sidecar."
    ),
    Setting {
        name: "dns",
        form: "`off`, `servers` or `all`",
        default: "`off`",
        meaning: "Which DNS queries are redirected to the sidecar so that `<service>.<namespace>.mesh` resolves: none, those to the pod's own name servers, or all.",
        read: |settings, text| {
            let mode = one_of(text, &["off", "servers", "all"])?;
            settings.redirection.insert("dns", mode);
            Ok(())
        },
    },
    Setting {
        name: "firewall-backend",
        form: "`auto`, `iptables` or `nftables`",
        default: "`auto`",
        meaning: "The firewall backend that `maille-init` uses. `auto` tries iptables, then native nftables.",
        read: |settings, text| {
            let backend = one_of(text, &["auto", "iptables", "nftables"])?;
            settings.redirection.insert("backend", backend);
            Ok(())
        },
    },
    Setting {
        name: "iptables",
        form: "`auto`, `nft` or `legacy`",
        default: "`auto`",
        meaning: "The iptables variant that `maille-init` uses.",
        read: |settings, text| {
            let variant = one_of(text, &["auto", "nft", "legacy"])?;
            settings.redirection.insert("iptables", variant);
            Ok(())
        },
    },
    Setting {
        name: "node-redirection",
        form: "`enabled` or `disabled`",
        default: "`injection.cni`",
        meaning: "Whether the CNI plugin, if enabled, redirects this pod's traffic. `disabled` uses the init container with `NET_ADMIN` instead, for runtime classes that have their own kernel (`docs/guides/cni.md`).",
        read: |settings, text| assign(&mut settings.use_cni, toggle(text)),
    },
    Setting {
        name: "ipv6",
        form: "`auto` or `off`",
        default: "`auto`",
        meaning: "Whether IPv6 traffic is also redirected to the sidecar. Use `off` on nodes whose kernel cannot redirect IPv6, where the pod would otherwise fail to start.",
        read: |settings, text| {
            let ipv6 = one_of(text, &["auto", "off"])?;
            settings.redirection.insert("ipv6", ipv6);
            Ok(())
        },
    },
    resource!(
        "proxy-cpu-request",
        requests,
        "cpu",
        "the limit if set, otherwise automatic",
        "The sidecar's CPU request."
    ),
    resource!(
        "proxy-cpu-limit",
        limits,
        "cpu",
        "automatic",
        "The sidecar's CPU limit."
    ),
    resource!(
        "proxy-memory-request",
        requests,
        "memory",
        "the limit if set, otherwise automatic",
        "The sidecar's memory request."
    ),
    resource!(
        "proxy-memory-limit",
        limits,
        "memory",
        "automatic",
        "The sidecar's memory limit. Envoy's limit is raised to at least `96Mi`, the minimum that it needs."
    ),
    resource!(
        "proxy-ephemeral-storage-request",
        requests,
        "ephemeral-storage",
        "none",
        "The sidecar's ephemeral storage request."
    ),
    resource!(
        "proxy-ephemeral-storage-limit",
        limits,
        "ephemeral-storage",
        "none",
        "The sidecar's ephemeral storage limit. The pod is evicted if the sidecar exceeds it."
    ),
    Setting {
        name: "proxy-workers",
        form: "1 to 64",
        default: "1",
        meaning: "The number of worker threads in the sidecar.",
        read: |settings, text| {
            let workers = number(text, 1..=MAX_WORKERS)?;
            settings.proxy.insert("workers", workers);
            Ok(())
        },
    },
    Setting {
        name: "proxy-uid",
        form: "user ID",
        default: "2740, or on OpenShift the last ID of the namespace's range",
        meaning: "The user that the sidecar runs as. Traffic from any process with the same user ID bypasses the mesh.",
        read: |settings, text| assign(&mut settings.users.configured, id(text).map(Some)),
    },
    Setting {
        name: "proxy-gid",
        form: "group ID",
        default: "the image's group",
        meaning: "The group that the sidecar runs as.",
        read: |settings, text| assign(&mut settings.gid, id(text).map(Some)),
    },
    Setting {
        name: "native-sidecar",
        form: "`enabled` or `disabled`",
        default: "`injection.nativeSidecars`",
        meaning: "Whether the proxy runs as a native sidecar (an init container that starts first and stops last) or as a regular container. Pods that run to completion always get a native sidecar if the cluster supports it.",
        read: |settings, text| assign(&mut settings.native_sidecar, toggle(text)),
    },
    Setting {
        name: "proxy-await",
        form: "`enabled` or `disabled`",
        default: "`enabled`",
        meaning: "Whether the next container waits to start until the sidecar is ready.",
        read: |settings, text| assign(&mut settings.await_proxy, toggle(text)),
    },
    Setting {
        name: "rewrite-readiness-probes",
        form: "`enabled` or `disabled`",
        default: "`enabled`",
        meaning: "Whether HTTP readiness probes are rewritten to go through the sidecar's probe port. Use `disabled` if a load balancer derives its health check from them, as GKE's Ingress does. Strict mTLS and policies then apply to these probes. Has no effect in the node mode.",
        read: |settings, text| assign(&mut settings.rewrite_readiness_probes, toggle(text)),
    },
    Setting {
        name: "shutdown-grace-period",
        form: "duration, up to `1h`",
        default: "`30s`",
        meaning: "How long the sidecar drains open connections on shutdown. The pod's termination grace period must be long enough for this.",
        read: |settings, text| {
            let duration = bounded_duration(text, MAX_DRAIN_TIMEOUT)?;
            let text = match duration.subsec_millis() {
                0 => format!("{}s", duration.as_secs()),
                _ => format!("{}ms", duration.as_millis()),
            };
            settings.proxy.insert("drainTimeout", json!(text));
            Ok(())
        },
    },
    Setting {
        name: "proxy-wait-before-exit-seconds",
        form: "seconds, up to 3600",
        default: "same delay as the application",
        meaning: "How long a non-native sidecar keeps running after pod termination begins, so that other containers can still make requests. The pod's grace period is extended by this time. Has no effect if the grace period is 0, or on native sidecars, which always stop last.",
        read: |settings, text| assign(&mut settings.wait_before_exit, seconds(text)),
    },
    Setting {
        name: "stop-delay-seconds",
        form: "seconds, up to 3600",
        default: "6",
        meaning: "How long to delay the stop signal to application containers while clients learn that the pod is terminating. The pod's grace period is extended by this time. Has no effect on containers with their own `preStop` hook, or if the grace period is 0.",
        read: |settings, text| assign(&mut settings.stop_delay, seconds(text)),
    },
    Setting {
        name: "proxy-log-level",
        form: "`info`, or directives like `info,maille_proxy::xds=debug`",
        default: "`info`",
        meaning: "The sidecar's log level.",
        read: |settings, text| {
            let level = check_level(text).map_err(|error| error.to_string())?;
            settings.proxy.insert("log", json!(level));
            Ok(())
        },
    },
    Setting {
        name: "proxy-log-format",
        form: "`text` or `json`",
        default: "`text`",
        meaning: "The sidecar's log format. Linkerd's `plain` is accepted as `text`.",
        read: |settings, text| {
            let text = if text == "plain" { "text" } else { text };
            let format = one_of(text, &["text", "json"])?;
            settings.proxy.insert("logFormat", json!(format));
            Ok(())
        },
    },
    Setting {
        name: "access-log",
        form: "`none`, `apache` or `json`",
        default: "`accessLog` of `MeshSettings`",
        meaning: "The access log format. The sidecar logs each inbound request and opaque connection to standard output (`docs/reference/access-log.md`).",
        read: |settings, text| {
            settings.access_log = Some(one_of(text, &AccessLog::NAMES)?);
            Ok(())
        },
    },
    Setting {
        name: "scope",
        form: "comma-separated `NAME`, `NAMESPACE/NAME`, `NAMESPACE/*` or `./*`",
        default: "empty, for all Services",
        meaning: "The Services that the pod calls. Its Envoy gets only those, and refuses connections to others (`docs/guides/envoy.md`). Maille's sidecar preloads them instead of its own namespace, and can still call others.",
        read: |settings, text| {
            settings.scope = ServiceScope::parse_list(text, "")?.map(|_| text.to_owned());
            Ok(())
        },
    },
    Setting {
        name: "workload-api",
        form: "`enabled` or `disabled`",
        default: "`disabled`",
        meaning: "Whether the pod's containers can fetch a certificate with the pod's identity from the SPIFFE Workload API (`docs/guides/spiffe.md`).",
        read: |settings, text| assign(&mut settings.workload_api, toggle(text)),
    },
    Setting {
        name: "workload-api-lifetime",
        form: "duration, from `1m` to `48h`",
        default: "`1h`",
        meaning: "The lifetime of the Workload API's certificates, capped at that of the mesh's own.",
        read: |settings, text| {
            let lifetime = bounded_duration(text, *WORKLOAD_API_LIFETIME.end())?;
            if !WORKLOAD_API_LIFETIME.contains(&lifetime) {
                return Err(format!("`{text}` is too short; use at least `1m`"));
            }
            settings.workload_api_lifetime = Some(lifetime);
            Ok(())
        },
    },
    Setting {
        name: "workload-api-external-chain",
        form: "`enabled` or `disabled`",
        default: "`enabled`, except for Java clients",
        meaning: "Whether the Workload API's chains continue to the external CA that signed the mesh's root. java-spiffe rejects such chains.",
        read: |settings, text| {
            assign(
                &mut settings.workload_api_external_chain,
                toggle(text).map(Some),
            )
        },
    },
    Setting {
        name: "egress",
        form: "`allow` or `deny`",
        default: "`allow`",
        meaning: "Whether the pod may connect to destinations that are unknown to the mesh.",
        read: |settings, text| {
            let egress = one_of(text, &["allow", "deny"])?;
            settings.proxy.insert("egress", json!(egress));
            Ok(())
        },
    },
    native_only!(
        "http-max-header-bytes",
        ["http", "maxHeaderBytes"],
        |text| number(text, 8_192..=4_194_304),
        "8192 to 4194304",
        "1114112",
        "The maximum size of the headers of a request or response, in bytes."
    ),
    native_only!(
        "http-max-headers",
        ["http", "maxHeaders"],
        |text| number(text, 100..=20_000),
        "100 to 20000",
        "10000",
        "The maximum number of headers in a request or response."
    ),
    native_only!(
        "http-max-concurrent-streams",
        ["http", "maxConcurrentStreams"],
        |text| number(text, 1..=100_000),
        "1 to 100000",
        "1000",
        "The maximum number of concurrent streams on an HTTP/2 connection to the sidecar."
    ),
    native_only!(
        "http-unreachable-timeout",
        ["http", "unreachableTimeout"],
        |text| duration(text, PEER_TIMEOUT),
        "duration, from `5s` to `15m`",
        "none",
        "How long an outbound request waits while the server's host is unreachable. Without it, the request waits until the endpoint is also removed."
    ),
    native_only!(
        "tcp-dead-peer-timeout",
        ["tcp", "deadPeerTimeout"],
        |text| duration(text, PEER_TIMEOUT),
        "duration, from `5s` to `15m`",
        "`15m`",
        "How long a TCP connection stays open while its peer acknowledges no packets."
    ),
    native_only!(
        "forwarded-for",
        ["clientAddress", "forwardedFor"],
        |text| one_of(text, &["add", "append", "off"]).map(Into::into),
        "`add`, `append` or `off`",
        "`add`",
        "How inbound HTTP requests get the client's address in `X-Forwarded-For`: `add` sets the \
         header if it is missing, `append` also extends an existing one, and `off` does neither."
    ),
    native_only!(
        PRESERVE_SOURCE,
        ["clientAddress", "preservePorts"],
        port_list,
        "single ports, such as `80,5432`",
        "none",
        "Application ports on which connections keep the client's source address. The sidecar \
         gets the capability `NET_RAW`."
    ),
    native_only!(
        "proxy-protocol-ports",
        ["clientAddress", "proxyProtocolPorts"],
        port_list,
        "single ports",
        "none",
        "Application ports on which connections start with a PROXY protocol header that carries \
         the client's address."
    ),
];

/// Returns the setting that corresponds to a Linkerd annotation.
pub(super) fn linkerd_equivalent(annotation: &str) -> Option<&'static Setting> {
    let name = linkerd::equivalent(annotation)?;
    SETTINGS.iter().find(|entry| entry.name == name)
}

/// Returns the error message for an unknown setting.
pub(super) fn unknown_setting_error(name: &str) -> String {
    let mut entries = linkerd::UNSUPPORTED.iter();
    if let Some(unsupported) = entries.find(|entry| entry.names.contains(&name)) {
        return format!("unknown setting: {}", unsupported.reason);
    }
    let names: Vec<&str> = SETTINGS.iter().map(|entry| entry.name).collect();
    format!("unknown setting; valid settings: {}", names.join(", "))
}
