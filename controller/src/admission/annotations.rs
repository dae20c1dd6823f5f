//! The names by which a pod says what it wants, and by which it is known what was done to it.

/// Whether a pod, or every pod of a namespace, gets a sidecar: an annotation or a label.
pub(super) const INJECT: &str = "maille.dev/inject";
/// Which sidecar: an annotation.
pub(super) const SIDECAR: &str = "maille.dev/sidecar";
/// What a pod has: the annotation that makes it a meshed one to the control plane.
pub(super) const INJECTED: &str = "maille.dev/injected";
/// What its sidecar is to write of whatever comes in, where that was asked for: an annotation. The control plane reads it.
pub(super) const ACCESS_LOG: &str = "maille.dev/access-log";
/// How its node is to redirect its traffic, as arguments of `maille-init`: an annotation, which the container runtime passes on to the plugin.
pub(super) const REDIRECTION: &str = "maille.dev/redirection";
/// What stood there before, as far as it cannot be told from what was added: an annotation.
pub(super) const ORIGINAL: &str = "maille.dev/original";
/// Before the name of a setting.
pub(super) const SETTING_PREFIX: &str = "config.maille.dev/";
/// Linkerd's `INJECT`.
pub(super) const LINKERD_INJECT: &str = "linkerd.io/inject";

/// The container that redirects traffic, or sees that the node has done so.
pub(super) const INIT_CONTAINER: &str = "maille-init";
/// The sidecar.
pub(super) const PROXY_CONTAINER: &str = "maille-proxy";
/// The Envoy beside it, where there is one.
pub(super) const ENVOY_CONTAINER: &str = "maille-envoy";
/// Every container that we put into a pod.
pub(super) const INJECTED_CONTAINERS: [&str; 3] =
    [INIT_CONTAINER, PROXY_CONTAINER, ENVOY_CONTAINER];
/// What the sidecar proves itself with.
pub(super) const IDENTITY_VOLUME: &str = "maille-identity";
/// What the sidecar keeps.
pub(super) const DATA_VOLUME: &str = "maille-data";

/// The proxy's port for probes and metrics.
pub(super) const METRICS_PORT: u16 = 4791;
/// Every port that the sidecar listens on: outbound, mesh, DNS, administration, probes and metrics.
pub(super) const SIDECAR_PORTS: [u16; 5] = [4740, 4743, 4753, 4790, METRICS_PORT];
