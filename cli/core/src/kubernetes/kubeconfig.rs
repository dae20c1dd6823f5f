//! Loads kubeconfigs as kubectl does.

use std::ffi::OsStr;
use std::io;
use std::path::Path;

use kube::Config;
use kube::config::{KubeConfigOptions, Kubeconfig, KubeconfigError};
use serde_json::json;
use xds_api::runtime::http_proxy;
use xds_api::text;
use xds_api::yaml::{self, Key, Node};

/// Merges the kubeconfigs that `KUBECONFIG` lists, skipping those that do not exist.
///
/// # Errors
/// Fails if neither they nor the default one exist, or if one cannot be read.
pub(super) fn read_kubeconfigs(listed: &OsStr) -> Result<Kubeconfig, KubeconfigError> {
    let mut files = std::env::split_paths(listed).filter(|file| file.exists());
    let home = std::env::home_dir().filter(|_| listed.is_empty());
    let default = home.map(|home| home.join(".kube/config"));
    let Some(first) = files.next().or(default) else {
        // Its error names the missing file.
        return Kubeconfig::read();
    };
    files.try_fold(read_file(&first)?, |merged, file| {
        merged.merge(read_file(&file)?)
    })
}

/// Reads one kubeconfig.
///
/// Only kube resolves a file's relative paths, so it reads the file too. But it panics on truncated
/// UTF-16, and does not name a key that lacks its value.
pub(super) fn read_file(path: &Path) -> Result<Kubeconfig, KubeconfigError> {
    if !path.is_file() {
        // A pipe can be read only once.
        return Kubeconfig::read_from(path);
    }
    let unreadable = |error| KubeconfigError::ReadConfig(error, path.to_owned());
    let text = text::read(path).map_err(unreadable)?;
    Kubeconfig::read_from(path).map_err(|error| {
        if let KubeconfigError::Parse(cause) = &error
            && let Some(line) = cause.location().map(|location| location.line())
            && let Ok(root) = yaml::parse_one(&text)
            && let Some(key) = key_without_value(&root, line)
        {
            let message = format!("line {line}: `{}` has no value; set one", key.name);
            return unreadable(io::Error::new(io::ErrorKind::InvalidData, message));
        }
        error
    })
}

fn key_without_value(node: &Node, line: u64) -> Option<&Key> {
    if let yaml::Value::List(items) = &node.value {
        return items.iter().find_map(|item| key_without_value(item, line));
    }
    node.entries().iter().find_map(|(key, value)| {
        if value.is_null() && u64::from(key.position.line) == line {
            Some(key)
        } else {
            key_without_value(value, line)
        }
    })
}

/// Builds the client config of a context. Fails if the context is missing or unusable.
pub(super) async fn client_config(
    file: Kubeconfig,
    options: &KubeConfigOptions,
) -> Result<Config, KubeconfigError> {
    let proxy_url = http_proxy::for_kubeconfig(&json!(file), options.context.as_deref());
    let mut config = Config::from_custom_kubeconfig(file, options).await?;
    config.proxy_url = proxy_url;
    Ok(config)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use http::Uri;

    use super::*;

    #[test]
    fn errors_name_the_cause() {
        let check = |bytes: &[u8], expected: &str| {
            let file = tempfile::NamedTempFile::new().unwrap();
            std::fs::write(&file, bytes).unwrap();
            let error = read_file(file.path()).unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        };
        check(b"\xff\xfea\0:", "save the file as UTF-8");
        check(
            b"users:\n- name:\n  user: {}\n",
            "line 2: `name` has no value",
        );
    }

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
