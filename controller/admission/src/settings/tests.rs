//! Value validation, coverage of Linkerd's annotations, and the generated reference page.
#![allow(clippy::unwrap_used)]

use std::fmt::Write;

use xds_api::other_meshes::{UnsupportedSetting, istio, linkerd};

use super::table::{SETTINGS, linkerd_equivalent};
use super::values;

/// The annotations of Linkerd's own reference, as of August 2026, after `config.linkerd.io/` and
/// its alpha and beta forms.
const LINKERD_CONFIG_NAMES: &str = "proxy-image proxy-version image-pull-policy debug-image debug-image-version debug-image-pull-policy enable-debug-sidecar \
    inbound-port outbound-port admin-port control-port pod-inbound-ports opaque-ports skip-inbound-ports skip-outbound-ports skip-subnets \
    proxy-cpu-request proxy-cpu-limit proxy-cpu-ratio-limit proxy-memory-request proxy-memory-limit proxy-ephemeral-storage-request \
    proxy-ephemeral-storage-limit proxy-uid proxy-gid proxy-require-identity-inbound-ports default-inbound-policy proxy-await shutdown-grace-period \
    proxy-admin-shutdown proxy-enable-native-sidecar close-wait-timeout proxy-wait-before-exit-seconds proxy-outbound-connect-timeout \
    proxy-inbound-connect-timeout proxy-outbound-discovery-cache-unused-timeout proxy-inbound-discovery-cache-unused-timeout \
    proxy-disable-outbound-protocol-detect-timeout proxy-disable-inbound-protocol-detect-timeout proxy-log-level proxy-log-format \
    proxy-log-http-headers access-log proxy-metrics-hostname-labels enable-external-profiles enable-gateway proxy-additional-env admission-webhooks";

/// Linkerd's annotations with other prefixes: trace attributes, and Service and route settings.
const LINKERD_OTHER_NAMES: &str = "resource.opentelemetry.io/service.name retry.linkerd.io/http timeout.linkerd.io/request balancer.linkerd.io/failure-accrual \
    balancer.alpha.linkerd.io/load-bias mirror.linkerd.io/exported multicluster.linkerd.io/remote-discovery";

#[test]
fn every_linkerd_annotation_has_an_equivalent_or_a_reason() {
    let mut annotations: Vec<String> = LINKERD_OTHER_NAMES
        .split_whitespace()
        .map(str::to_owned)
        .collect();
    for prefix in ["config.linkerd.io", "config.alpha.linkerd.io"] {
        let names = LINKERD_CONFIG_NAMES.split_whitespace();
        annotations.extend(names.map(|name| format!("{prefix}/{name}")));
    }
    for annotation in annotations {
        let reason = linkerd::unsupported(&annotation);
        let is_covered = linkerd_equivalent(&annotation).is_some() || reason.is_some();
        assert!(is_covered, "{annotation}");
    }
    for (_, name) in istio::EQUIVALENTS {
        assert!(SETTINGS.iter().any(|it| it.name == *name), "{name}");
    }
}

#[test]
fn values_are_normalized_or_rejected_with_advice() {
    let check =
        |actual: Result<String, String>, expected: Result<&str, &str>| match (actual, expected) {
            (Ok(actual), Ok(expected)) => assert_eq!(actual, expected),
            (Err(actual), Err(expected)) => assert!(actual.contains(expected), "{actual}"),
            (actual, expected) => panic!("{actual:?} is not {expected:?}"),
        };
    check(values::ports(" 22, 8000-8100,9-9,"), Ok("22,8000-8100,9"));
    check(values::ports(""), Ok(""));
    check(values::ports("0"), Err("neither a port nor a range"));
    check(values::ports("9-8"), Err("neither a port nor a range"));
    check(
        values::networks("10.0.0.0/8, fd00::1"),
        Ok("10.0.0.0/8,fd00::1/128"),
    );
    check(values::networks("10"), Err("not a CIDR"));
    for quantity in ["100m", "64Mi", "0.5", "1e3", "2E", "1E2", "10k"] {
        check(values::quantity(quantity), Ok(quantity));
    }
    for quantity in ["", "m", "64MB", "-1", "1 Gi", "1e", "ten"] {
        check(values::quantity(quantity), Err("not a quantity"));
    }
}

const PAGE_HEADER: &str = "\
<!-- Generated from controller/admission/src/settings/table.rs. Do not edit; run the tests with UPDATE_DOCS=1. -->

# Annotation reference

These annotations control [sidecar injection](../guides/sidecar-injection.md) on Kubernetes. Set
them on a pod (in a workload, on its pod template), or on a namespace to cover all of its pods. They
are read when a pod is created, so restart existing pods after a change, except in the node mode.

## Enabling injection

| Annotation | Value | Description |
|---|---|---|
| `maille.dev/inject` | `enabled` or `disabled` | Whether the pod gets a sidecar. Also accepted as a label. |
| `maille.dev/sidecar` | `native` or `envoy` | The proxy to inject: Maille's own (the default) or Envoy. As a label with the value `node`, it selects the [node mode](../guides/node-mode.md) instead. |

## Sidecar settings

Each setting is an annotation named `config.maille.dev/<name>`. A pod's annotation overrides its
namespace's. Both override the Helm value `injector.defaults`, which takes the names without the
prefix. A pod with an unknown setting or an invalid value is rejected.

A default named `injection.*` is a field of the
[controller configuration](controller-configuration.md), which the Helm chart writes. Automatic
[requests and limits](../guides/sidecar-injection.md#set-resource-requests-and-limits) depend on the
pod and its namespace.

A pod with an Envoy sidecar is rejected if it has a setting that is not available with Envoy. If the
pod inherits such a setting, set it to an empty value on the pod.

| Name | Value | Default | Description | Linkerd equivalent |
|---|---|---|---|---|
";

const LINKERD_SECTION: &str = "
## Linkerd annotations

With the Helm value `injector.linkerdCompat: true`, Maille also reads `linkerd.io/inject` and the
`config.linkerd.io/*` equivalents listed above. If a pod or namespace has both forms, Maille's
annotation takes precedence. Without that value, they cause a warning. The annotations below have no
equivalent, and always cause a warning.

| Linkerd annotation | Reason or alternative |
|---|---|
";

const ISTIO_SECTION: &str = "
## Istio annotations and labels

Maille reads none of Istio's settings, and warns about each, including those that are not listed.

| Istio annotation or label | Reason or alternative |
|---|---|
";

/// Generates `docs/reference/annotations.md`.
fn page() -> String {
    let mut page = String::from(PAGE_HEADER);
    let listed = |names: &[&str]| {
        let names: Vec<String> = names.iter().map(|name| format!(" `{name}`")).collect();
        names.join(",")
    };
    for setting in SETTINGS {
        let (name, form, default) = (setting.name, setting.form, setting.default);
        // A terminal shows the same text, without links.
        let meaning = setting
            .meaning
            .replace(
                "`docs/reference/access-log.md`",
                "see [Access log](access-log.md)",
            )
            .replace("`docs/guides/cni.md`", "see [CNI plugin](../guides/cni.md)");
        let mut equivalents = linkerd::EQUIVALENTS.iter();
        let equivalent = equivalents.find(|(_, ours)| *ours == name);
        let linkerd = listed(equivalent.map(|(theirs, _)| *theirs).as_slice());
        writeln!(
            page,
            "| `{name}` | {form} | {default} | {meaning} |{linkerd} |"
        )
        .unwrap();
    }
    let row = |it: &UnsupportedSetting| format!("|{} | {} |\n", listed(it.names), it.reason);
    page.push_str(LINKERD_SECTION);
    page.extend(linkerd::UNSUPPORTED.iter().map(row));
    page.push_str(ISTIO_SECTION);
    for (theirs, ours) in istio::EQUIVALENTS {
        writeln!(page, "| `{theirs}` | use `config.maille.dev/{ours}` |").unwrap();
    }
    page.extend(istio::UNSUPPORTED.iter().map(row));
    page
}

#[test]
fn reference_page_is_up_to_date() {
    let path = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../docs/reference/annotations.md"
    );
    let generated = page();
    if std::env::var_os("UPDATE_DOCS").is_some() {
        std::fs::write(path, &generated).unwrap();
    }
    assert!(
        generated == std::fs::read_to_string(path).unwrap_or_default(),
        "docs/reference/annotations.md is out of date; run this test with UPDATE_DOCS=1 to rewrite it"
    );
}

#[test]
fn delays_are_bare_seconds_or_durations() {
    let delays = ["90", "1m30s", "1.5s", "2h"].map(|text| super::values::seconds(text).ok());
    assert_eq!(delays, [Some(90), Some(90), None, None]);
}
