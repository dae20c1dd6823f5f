//! A fake mesh view whose resources are short strings.

use std::collections::BTreeMap;
use std::sync::Arc;

use xds_api::delta::View;
use xds_api::resource::Resource;
use xds_api::type_url::TypeUrl;

#[derive(Debug, Default)]
pub(crate) struct FakeMesh {
    resources: BTreeMap<(TypeUrl, Arc<str>), Arc<Resource>>,
    /// Types that are not ready to be served.
    pub(crate) not_ready: Vec<TypeUrl>,
    /// Types whose missing resources are replaced by empty placeholders.
    pub(crate) placeholder_types: Vec<TypeUrl>,
}

impl FakeMesh {
    /// Sets a resource's text. A trailing `@` makes it an EDS cluster with endpoints of the same
    /// name.
    pub(crate) fn set(&mut self, kind: TypeUrl, name: &str, text: &str) {
        let name: Arc<str> = name.into();
        let resource = Resource::from_bytes(kind, name.clone(), text.as_bytes());
        let resource = if text.ends_with('@') {
            resource.with_endpoints(name.clone())
        } else {
            resource
        };
        self.resources.insert((kind, name), resource.into());
    }

    pub(crate) fn remove(&mut self, kind: TypeUrl, name: &str) {
        self.resources.remove(&(kind, name.into()));
    }
}

impl View for FakeMesh {
    fn get(&self, kind: TypeUrl, name: &str) -> Option<Arc<Resource>> {
        self.resources.get(&(kind, name.into())).cloned()
    }

    fn covers(&self, _: TypeUrl, _: &str, wildcard: bool) -> bool {
        wildcard
    }

    fn wildcard(&self, kind: TypeUrl) -> Vec<Arc<str>> {
        let of_kind = self
            .resources
            .keys()
            .filter(|(entry_kind, _)| *entry_kind == kind);
        of_kind.map(|(_, name)| name.clone()).collect()
    }

    fn ready(&self, kind: TypeUrl) -> bool {
        !self.not_ready.contains(&kind)
    }

    fn placeholder(&self, kind: TypeUrl, name: &str) -> Option<Arc<Resource>> {
        let empty = || Resource::from_bytes(kind, name.into(), b"").into();
        self.placeholder_types.contains(&kind).then(empty)
    }
}
