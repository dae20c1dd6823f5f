//! Kubeconfig loading and `NO_PROXY` handling as in kubectl. kube alone would proxy loopback, and
//! let `NO_PROXY` override a `proxy-url`.

use std::ffi::OsStr;

use kube::Config;
use kube::config::{KubeConfigOptions, Kubeconfig, KubeconfigError};
use xds_api::runtime::no_proxy::bypasses_proxy;

/// Merges the kubeconfigs that `KUBECONFIG` lists, skipping those that do not exist.
///
/// # Errors
/// Fails if neither they nor the default one exist, or if one cannot be read.
pub(super) fn read_kubeconfigs(listed: &OsStr) -> Result<Kubeconfig, KubeconfigError> {
    let mut files = std::env::split_paths(listed).filter(|file| file.exists());
    let Some(first) = files.next() else {
        // This falls back to the default, and its error names the missing file.
        return Kubeconfig::read();
    };
    files.try_fold(Kubeconfig::read_from(first)?, |merged, file| {
        merged.merge(Kubeconfig::read_from(file)?)
    })
}

/// Builds the client config of a context. Fails if the context is missing or unusable.
pub(super) async fn client_config(
    file: Kubeconfig,
    options: &KubeConfigOptions,
) -> Result<Config, KubeconfigError> {
    let explicit = explicit_proxy(&file, options.context.as_ref()).and_then(|it| it.parse().ok());
    let mut config = Config::from_custom_kubeconfig(file, options).await?;
    let env_var = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
    let no_proxy = env_var("NO_PROXY").or_else(|| env_var("no_proxy"));
    if explicit.is_some() || bypasses_proxy(&config.cluster_url, &no_proxy.unwrap_or_default()) {
        config.proxy_url = explicit;
    }
    Ok(config)
}

/// Returns the `proxy-url` of the context's cluster, which overrides the environment.
fn explicit_proxy<'a>(file: &'a Kubeconfig, context: Option<&String>) -> Option<&'a String> {
    let name = context.or(file.current_context.as_ref())?;
    let context = file.contexts.iter().find(|one| one.name == *name)?;
    let name = &context.context.as_ref()?.cluster;
    let cluster = file.clusters.iter().find(|one| one.name == *name)?;
    let proxy = cluster.cluster.as_ref()?.proxy_url.as_ref();
    proxy.filter(|proxy| !proxy.is_empty())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use http::Uri;

    use super::*;

    #[test]
    fn missing_listed_kubeconfig_is_skipped() {
        let folder = tempfile::tempdir().unwrap();
        let files = ["a", "b"].map(|name| {
            let file = folder.path().join(name);
            std::fs::write(&file, format!("current-context: {name}\n")).unwrap();
            file
        });
        let [first, second] = files;
        let listed = [folder.path().join("gone"), first, second];
        let read = read_kubeconfigs(&std::env::join_paths(listed).unwrap()).unwrap();
        assert_eq!(read.current_context.as_deref(), Some("a"));
    }

    /// Loopback bypasses the environment's proxy, but may be the start of a tunnel to another host.
    #[tokio::test]
    async fn kubeconfig_proxy_url_applies_to_every_server() {
        let text = "
clusters:
- {name: plain, cluster: {server: 'https://127.0.0.1:1'}}
- {name: tunnel, cluster: {server: 'https://127.0.0.1:1', proxy-url: 'http://127.0.0.1:2'}}
contexts:
- {name: a, context: {cluster: plain}}
- {name: b, context: {cluster: tunnel}}
current-context: b
";
        let proxy = Some(Uri::from_static("http://127.0.0.1:2"));
        for (context, expected) in [(Some("a"), None), (Some("b"), proxy.clone()), (None, proxy)] {
            let options = KubeConfigOptions {
                context: context.map(str::to_owned),
                ..KubeConfigOptions::default()
            };
            let file = Kubeconfig::from_yaml(text).unwrap();
            let config = client_config(file, &options).await.unwrap();
            assert_eq!(config.proxy_url, expected, "{context:?}");
        }
    }
}
