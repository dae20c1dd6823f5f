//! `NO_PROXY` support for kubeconfigs. Unlike kubectl, kube alone would proxy loopback, and let
//! `NO_PROXY` override a `proxy-url`.

use kube::Config;
use kube::config::{KubeConfigOptions, Kubeconfig, KubeconfigError};
use xds_api::runtime::no_proxy::bypasses_proxy;

/// Loads the current context of a kubeconfig.
///
/// Fails if there is none or it is unusable.
pub(super) async fn load_config(file: Kubeconfig) -> Result<Config, KubeconfigError> {
    let explicit = kubeconfig_proxy(&file).and_then(|it| it.parse().ok());
    let mut config = Config::from_custom_kubeconfig(file, &KubeConfigOptions::default()).await?;
    let env_var = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
    let no_proxy = env_var("NO_PROXY").or_else(|| env_var("no_proxy"));
    if explicit.is_some() || bypasses_proxy(&config.cluster_url, &no_proxy.unwrap_or_default()) {
        config.proxy_url = explicit;
    }
    Ok(config)
}

/// Returns the cluster's `proxy-url`, which overrides the environment.
fn kubeconfig_proxy(file: &Kubeconfig) -> Option<&String> {
    let name = file.current_context.as_ref()?;
    let context = file.contexts.iter().find(|entry| entry.name == *name)?;
    let name = &context.context.as_ref()?.cluster;
    let cluster = file.clusters.iter().find(|entry| entry.name == *name)?;
    let proxy = cluster.cluster.as_ref()?.proxy_url.as_ref();
    proxy.filter(|proxy| !proxy.is_empty())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    /// Localhost bypasses the environment's proxy, but may be the start of a tunnel to another
    /// host.
    #[tokio::test]
    async fn kubeconfig_proxy_applies_to_every_server() {
        for (extra, expected) in [
            ("", None),
            (
                ", proxy-url: 'http://127.0.0.1:2'",
                Some("http://127.0.0.1:2/"),
            ),
        ] {
            let text = format!(
                "
clusters: [{{name: c, cluster: {{server: 'https://127.0.0.1:1'{extra}}}}}]
contexts: [{{name: a, context: {{cluster: c}}}}]
current-context: a
"
            );
            let config = load_config(Kubeconfig::from_yaml(&text).unwrap()).await;
            let proxy = config.unwrap().proxy_url.map(|proxy| proxy.to_string());
            assert_eq!(proxy.as_deref(), expected);
        }
    }
}
