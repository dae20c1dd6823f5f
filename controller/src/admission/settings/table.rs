//! The table of settings. Parsing, validation, Linkerd compatibility and
//! `docs/reference/annotations.md` are derived from it.

use std::time::Duration;

use serde_json::json;

use super::SidecarSettings;
use super::native::{PRESERVE_SOURCE, number, port_list};
use super::values::{
    bounded_duration, id, image, networks, one_of, ports, quantity, seconds, toggle,
};
use crate::model::kinds::AccessLog;
use crate::util::telemetry::check_level;

/// The proxy's limit for `drainTimeout`.
const MAX_DRAIN_TIMEOUT: Duration = Duration::from_secs(3_600);
/// The proxy's limits for `workloadApi.lifetime`.
const WORKLOAD_API_LIFETIME: std::ops::RangeInclusive<Duration> =
    Duration::from_secs(60)..=Duration::from_secs(48 * 3_600);
/// The proxy's limit for `workers`.
const MAX_WORKERS: u32 = 64;

/// One setting.
pub(super) struct Setting {
    /// The name after `config.maille.dev/`.
    pub(super) name: &'static str,
    /// The equivalent Linkerd annotations, without their prefix.
    pub(super) linkerd: &'static [&'static str],
    /// The value syntax, for the docs.
    pub(super) form: &'static str,
    /// The default, for the docs.
    pub(super) default: &'static str,
    /// The description, for the docs.
    pub(super) meaning: &'static str,
    /// Validates and applies a value.
    pub(super) read: fn(&mut SidecarSettings, &str) -> Result<(), String>,
}

/// Linkerd annotations that have no equivalent.
pub(super) struct UnsupportedSetting {
    /// The names as in a `Setting`, or `<prefix>/*` for a prefix that does not start with
    /// `config.`.
    pub(super) linkerd: &'static [&'static str],
    /// The reason, and the alternative.
    pub(super) reason: &'static str,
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
            linkerd: &[$name],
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
    ($name:literal, $linkerd:expr, $read:ident, $form:literal, $meaning:literal) => {
        Setting {
            name: $name,
            linkerd: $linkerd,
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
            linkerd: &[],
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
        linkerd: &[],
        form: "image reference",
        default: "`injection.proxyImage`",
        meaning: "The sidecar image.",
        read: |settings, text| assign(&mut settings.proxy_image, image(text)),
    },
    Setting {
        name: "init-image",
        linkerd: &[],
        form: "image reference",
        default: "`injection.initImage`",
        meaning: "The `maille-init` image.",
        read: |settings, text| assign(&mut settings.init_image, image(text)),
    },
    Setting {
        name: "envoy-image",
        linkerd: &[],
        form: "image reference",
        default: "`injection.envoyImage`",
        meaning: "The Envoy image, for pods with `maille.dev/sidecar: envoy`.",
        read: |settings, text| assign(&mut settings.envoy_image, image(text).map(Some)),
    },
    Setting {
        name: "image-pull-policy",
        linkerd: &["image-pull-policy"],
        form: "`Always`, `IfNotPresent` or `Never`",
        default: "`injection.imagePullPolicy`",
        meaning: "The pull policy for the injected images.",
        read: |settings, text| assign(&mut settings.pull_policy, text.parse()),
    },
    redirection!(
        "skip-inbound-ports",
        &["skip-inbound-ports"],
        ports,
        "ports, such as `22,8000-8100`",
        "Application ports whose inbound traffic bypasses the sidecar."
    ),
    redirection!(
        "skip-outbound-ports",
        &["skip-outbound-ports"],
        ports,
        "ports",
        "Destination ports whose outbound traffic bypasses the sidecar."
    ),
    redirection!(
        "skip-sources",
        &["skip-subnets"],
        networks,
        "CIDRs, such as `10.0.0.0/8,fd00::/8`",
        "Source networks whose inbound traffic bypasses the sidecar."
    ),
    redirection!(
        "skip-destinations",
        &[],
        networks,
        "CIDRs",
        "Destination networks whose outbound traffic bypasses the sidecar."
    ),
    Setting {
        name: "dns",
        linkerd: &[],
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
        linkerd: &[],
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
        linkerd: &[],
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
        linkerd: &[],
        form: "`enabled` or `disabled`",
        default: "`injection.cni`",
        meaning: "Whether the CNI plugin, if enabled, redirects this pod's traffic. `disabled` uses the init container with `NET_ADMIN` instead, for runtime classes that have their own kernel (`docs/guides/cni.md`).",
        read: |settings, text| assign(&mut settings.use_cni, toggle(text)),
    },
    Setting {
        name: "ipv6",
        linkerd: &[],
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
        linkerd: &[],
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
        linkerd: &["proxy-uid"],
        form: "user ID",
        default: "2740",
        meaning: "The user that the sidecar runs as. Traffic from any process with the same user ID bypasses the mesh.",
        read: |settings, text| assign(&mut settings.uid, id(text)),
    },
    Setting {
        name: "proxy-gid",
        linkerd: &["proxy-gid"],
        form: "group ID",
        default: "the image's group",
        meaning: "The group that the sidecar runs as.",
        read: |settings, text| assign(&mut settings.gid, id(text).map(Some)),
    },
    Setting {
        name: "native-sidecar",
        linkerd: &["proxy-enable-native-sidecar"],
        form: "`enabled` or `disabled`",
        default: "`injection.nativeSidecars`",
        meaning: "Whether the proxy runs as a native sidecar (an init container that starts first and stops last) or as a regular container. Pods that run to completion always get a native sidecar if the cluster supports it.",
        read: |settings, text| assign(&mut settings.native_sidecar, toggle(text)),
    },
    Setting {
        name: "proxy-await",
        linkerd: &["proxy-await"],
        form: "`enabled` or `disabled`",
        default: "`enabled`",
        meaning: "Whether the next container waits to start until the sidecar is ready.",
        read: |settings, text| assign(&mut settings.await_proxy, toggle(text)),
    },
    Setting {
        name: "shutdown-grace-period",
        linkerd: &["shutdown-grace-period"],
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
        linkerd: &["proxy-wait-before-exit-seconds"],
        form: "seconds, up to 3600",
        default: "same delay as the application",
        meaning: "How long a non-native sidecar keeps running after pod termination begins, so that other containers can still make requests. The pod's grace period is extended by this time. Has no effect if the grace period is 0, or on native sidecars, which always stop last.",
        read: |settings, text| assign(&mut settings.wait_before_exit, seconds(text)),
    },
    Setting {
        name: "stop-delay-seconds",
        linkerd: &[],
        form: "seconds, up to 3600",
        default: "6",
        meaning: "How long to delay the stop signal to application containers while clients learn that the pod is terminating. The pod's grace period is extended by this time. Has no effect on containers with their own `preStop` hook, or if the grace period is 0.",
        read: |settings, text| assign(&mut settings.stop_delay, seconds(text)),
    },
    Setting {
        name: "proxy-log-level",
        linkerd: &["proxy-log-level"],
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
        linkerd: &["proxy-log-format"],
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
        linkerd: &["access-log"],
        form: "`none`, `apache` or `json`",
        default: "`accessLog` of `MeshSettings`",
        meaning: "The access log format. The sidecar logs each inbound request and opaque connection to standard output (`docs/reference/access-log.md`).",
        read: |settings, text| {
            settings.access_log = Some(one_of(text, &AccessLog::NAMES)?);
            Ok(())
        },
    },
    Setting {
        name: "workload-api",
        linkerd: &[],
        form: "`enabled` or `disabled`",
        default: "`disabled`",
        meaning: "Whether the pod's containers can fetch a certificate with the pod's identity from the SPIFFE Workload API (`docs/guides/spiffe.md`).",
        read: |settings, text| assign(&mut settings.workload_api, toggle(text)),
    },
    Setting {
        name: "workload-api-lifetime",
        linkerd: &[],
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
        name: "egress",
        linkerd: &[],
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

pub(super) const UNSUPPORTED: &[UnsupportedSetting] = &[
    UnsupportedSetting {
        linkerd: &["proxy-image", "proxy-version"],
        reason: "it refers to Linkerd's proxy; use `config.maille.dev/proxy-image`, including the tag",
    },
    UnsupportedSetting {
        linkerd: &[
            "debug-image",
            "debug-image-version",
            "debug-image-pull-policy",
            "enable-debug-sidecar",
        ],
        reason: "use `kubectl debug`, which adds any image to a running pod without a restart",
    },
    UnsupportedSetting {
        linkerd: &[
            "inbound-port",
            "outbound-port",
            "admin-port",
            "control-port",
        ],
        reason: "the sidecar's ports are fixed so that network policies and scrapers can rely on them; a pod whose container uses one is rejected",
    },
    UnsupportedSetting {
        linkerd: &["pod-inbound-ports"],
        reason: "all ports are redirected, and declared container ports are discovered automatically",
    },
    UnsupportedSetting {
        linkerd: &["opaque-ports"],
        reason: "set `appProtocol: tcp` on the Service port; server-speaks-first protocols are also detected without it",
    },
    UnsupportedSetting {
        linkerd: &["proxy-cpu-ratio-limit"],
        reason: "set the number of threads with `proxy-workers`",
    },
    UnsupportedSetting {
        linkerd: &[
            "proxy-require-identity-inbound-ports",
            "default-inbound-policy",
        ],
        reason: "use `AuthorizationPolicy` and `mtls` in `MeshSettings`, which apply by namespace, workload and port without a restart",
    },
    UnsupportedSetting {
        linkerd: &["proxy-admin-shutdown"],
        reason: "Jobs get a native sidecar, which exits with them; other pods can send `POST /drain` to the admin port",
    },
    UnsupportedSetting {
        linkerd: &["close-wait-timeout"],
        reason: "it changes kernel connection tracking and needs a privileged container; Maille detects dead connections with keep-alives",
    },
    UnsupportedSetting {
        linkerd: &[
            "proxy-outbound-connect-timeout",
            "proxy-inbound-connect-timeout",
        ],
        reason: "set timeouts per destination in a `TrafficPolicy`",
    },
    UnsupportedSetting {
        linkerd: &[
            "proxy-outbound-discovery-cache-unused-timeout",
            "proxy-inbound-discovery-cache-unused-timeout",
        ],
        reason: "the sidecar keeps its cached configuration, so idle destinations still work while no controller is reachable",
    },
    UnsupportedSetting {
        linkerd: &[
            "proxy-disable-outbound-protocol-detect-timeout",
            "proxy-disable-inbound-protocol-detect-timeout",
        ],
        reason: "protocol detection never delays a connection for ten seconds",
    },
    UnsupportedSetting {
        linkerd: &["proxy-log-http-headers"],
        reason: "headers can contain secrets and are never logged",
    },
    UnsupportedSetting {
        linkerd: &["proxy-metrics-hostname-labels"],
        reason: "client-chosen hostnames would create an unbounded number of time series",
    },
    UnsupportedSetting {
        linkerd: &["enable-external-profiles", "enable-gateway"],
        reason: "Maille has no service profiles, and an ingress is injected like any other pod",
    },
    UnsupportedSetting {
        linkerd: &["proxy-additional-env"],
        reason: "the sidecar does not read environment variables",
    },
    UnsupportedSetting {
        linkerd: &["admission-webhooks"],
        reason: "the webhook is called only for namespaces and pods that enable injection",
    },
    UnsupportedSetting {
        linkerd: &["resource.opentelemetry.io/*"],
        reason: "spans are named after the workload; add other resource attributes in the collector",
    },
    UnsupportedSetting {
        linkerd: &[
            "retry.linkerd.io/*",
            "timeout.linkerd.io/*",
            "balancer.linkerd.io/*",
            "balancer.alpha.linkerd.io/*",
        ],
        reason: "use the Service's `TrafficPolicy` (`retries`, `timeout`, `balancer`, `ejection`), or per-route timeouts in an `HTTPRoute`",
    },
    UnsupportedSetting {
        linkerd: &["mirror.linkerd.io/*", "multicluster.linkerd.io/*"],
        reason: "use a `Peering` and a `ServiceExport`",
    },
];

/// Strips a prefix such as `config.linkerd.io/` or `config.alpha.linkerd.io/`.
fn strip_linkerd_prefix(name: &str) -> Option<&str> {
    let (prefix, name) = name.split_once('/')?;
    let is_linkerd = prefix.starts_with("config.") && prefix.ends_with("linkerd.io");
    is_linkerd.then_some(name)
}

/// Returns the setting that corresponds to a Linkerd annotation.
pub(super) fn linkerd_equivalent(annotation: &str) -> Option<&'static Setting> {
    let name = strip_linkerd_prefix(annotation)?;
    SETTINGS.iter().find(|entry| entry.linkerd.contains(&name))
}

/// Returns why a Linkerd annotation has no equivalent, or `None` if it is not Linkerd's.
pub(super) fn unsupported_reason(annotation: &str) -> Option<&'static str> {
    let (prefix, _) = annotation.split_once('/')?;
    let (name, wildcard) = (strip_linkerd_prefix(annotation), format!("{prefix}/*"));
    let is_named = |entry: &&str| name == Some(entry) || *entry == wildcard;
    let mut entries = UNSUPPORTED.iter();
    let unsupported = entries.find(|entry| entry.linkerd.iter().any(is_named));
    let reason = unsupported.map(|entry| entry.reason);
    reason.or(name.map(|_| "unknown annotation"))
}

/// Returns the error message for an unknown setting.
pub(super) fn unknown_setting_error(name: &str) -> String {
    let mut entries = UNSUPPORTED.iter();
    if let Some(unsupported) = entries.find(|entry| entry.linkerd.contains(&name)) {
        return format!("unknown setting: {}", unsupported.reason);
    }
    let names: Vec<&str> = SETTINGS.iter().map(|entry| entry.name).collect();
    format!("unknown setting; valid settings: {}", names.join(", "))
}
