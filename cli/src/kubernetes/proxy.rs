//! Kubeconfigs, and the environment's proxy where it is for their servers. kube takes it for all; this is what kubectl does.

use std::ffi::OsStr;

use kube::Config;
use kube::config::{KubeConfigOptions, Kubeconfig, KubeconfigError};
use xds_api::no_proxy::is_excepted;

/// The kubeconfigs that `KUBECONFIG` lists, as one. Those that are not there are passed over.
///
/// # Errors
/// None is there, nor the usual one, or one cannot be read.
pub(super) fn read_kubeconfigs(listed: &OsStr) -> Result<Kubeconfig, KubeconfigError> {
    let mut files = std::env::split_paths(listed).filter(|file| file.exists());
    let Some(first) = files.next() else {
        // It says what is missing.
        return Kubeconfig::read();
    };
    files.try_fold(Kubeconfig::read_from(first)?, |merged, file| {
        merged.merge(Kubeconfig::read_from(file)?)
    })
}

/// What a kubeconfig says of a context.
///
/// # Errors
/// There is no such context, or it cannot be used.
pub(super) async fn client_config(
    file: Kubeconfig,
    options: &KubeConfigOptions,
) -> Result<Config, KubeconfigError> {
    let has_explicit_proxy = explicit_proxy(&file, options.context.as_ref()).is_some();
    let mut config = Config::from_custom_kubeconfig(file, options).await?;
    let env_var = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
    let no_proxy = env_var("NO_PROXY").or_else(|| env_var("no_proxy"));
    if !has_explicit_proxy && is_excepted(&config.cluster_url, &no_proxy.unwrap_or_default()) {
        config.proxy_url = None;
    }
    Ok(config)
}

/// The `proxy-url` of the context's cluster. It is taken whatever the environment says.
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

    /// This machine is called without the environment's proxy, and a tunnel to elsewhere may begin there.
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
