//! Reads objects into types, such as those of [`super::objects`].

use k8s_openapi::Resource;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::Kubernetes;
use crate::failure::{FailureContext, Outcome};

/// The cause of a failure to read an object that does not fit its type.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct MalformedObject(#[from] serde_json::Error);

impl Kubernetes {
    /// Like [`Kubernetes::get`], but also fails for a [`MalformedObject`].
    pub async fn get_as<T: DeserializeOwned>(&self, path: &str) -> Outcome<Option<T>> {
        let object = self.get(path).await?;
        object.map(|object| parse(path, object)).transpose()
    }

    /// Like [`Kubernetes::list`], but also fails if any item is a [`MalformedObject`].
    pub async fn list_as<T: DeserializeOwned>(&self, path: &str) -> Outcome<Vec<T>> {
        let objects = self.list(path).await?.into_iter();
        objects.map(|object| parse(path, object)).collect()
    }

    /// Lists the objects of a built-in kind, in one namespace or in the whole cluster.
    pub async fn list_in<T>(&self, namespace: Option<&str>) -> Outcome<Vec<T>>
    where
        T: Resource + DeserializeOwned,
    {
        let root = if T::GROUP.is_empty() { "api" } else { "apis" };
        let api = format!("/{root}/{}", T::API_VERSION);
        self.list_as(&path(&api, namespace, T::URL_PATH_SEGMENT))
            .await
    }
}

/// Returns the path that lists a resource of an API such as `/api/v1`, in one namespace or in all.
pub fn path(api: &str, namespace: Option<&str>, resource: &str) -> String {
    match namespace {
        Some(namespace) => format!("{api}/namespaces/{namespace}/{resource}"),
        None => format!("{api}/{resource}"),
    }
}

fn parse<T: DeserializeOwned>(path: &str, object: Value) -> Outcome<T> {
    let parsed = serde_json::from_value(object).map_err(MalformedObject);
    parsed.context(format!("cannot parse an object of {path}"))
}
