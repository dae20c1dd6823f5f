//! Merges the previews of all controllers into one response. No I/O.

use std::collections::BTreeMap;

use tonic::Status;
use tracing::warn;
use xds_api::maille::v1::{Preview, PreviewedResource};

/// The limit on resource bodies, as in each controller's preview. The CLI accepts only a few
/// megabytes.
const MAX_BODY_BYTES: usize = 2 << 20;

type ResourceKey = (String, String, String, String, String);

#[derive(Debug, Default)]
pub(super) struct MergedPreview {
    preview: Preview,
    indices: BTreeMap<ResourceKey, u32>,
    bytes: usize,
}

impl MergedPreview {
    pub(super) fn new(first: Preview) -> Self {
        let mut merged = Self::default();
        merged.add(first);
        merged
    }

    pub(super) fn add(&mut self, other: Preview) {
        let resources = other.resources.into_iter();
        let new_indices: Vec<u32> = resources.map(|resource| self.intern(resource)).collect();
        for mut client in other.clients {
            let remap = |index: &u32| new_indices.get(*index as usize).copied();
            client.resources = client.resources.iter().filter_map(remap).collect();
            client.resources.sort_unstable();
            self.preview.clients.push(client);
        }
        self.preview.silent_streams += other.silent_streams;
    }

    pub(super) fn add_unreachable(&mut self, controller: String, why: &Status) {
        warn!(controller, %why, "cannot get a preview of the change from another controller");
        self.preview.silent_controllers.push(controller);
    }

    pub(super) fn finish(mut self) -> Preview {
        self.preview.clients.sort_by(|a, b| a.node.cmp(&b.node));
        self.preview
    }

    fn intern(&mut self, mut resource: PreviewedResource) -> u32 {
        let key = (
            resource.dialect.clone(),
            resource.type_url.clone(),
            resource.name.clone(),
            resource.before_version.clone(),
            resource.after_version.clone(),
        );
        if let Some(index) = self.indices.get(&key) {
            return *index;
        }
        self.bytes += resource.before.len() + resource.after.len();
        if self.bytes > MAX_BODY_BYTES {
            resource.left_out = true;
            (resource.before, resource.after) = Default::default();
        }
        let index = u32::try_from(self.preview.resources.len()).unwrap_or(u32::MAX);
        self.preview.resources.push(resource);
        self.indices.insert(key, index);
        index
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use xds_api::maille::v1::PreviewedClient;

    fn preview(node: &str, names: &[&str]) -> Preview {
        let resource = |name: &&str| PreviewedResource {
            name: (*name).to_owned(),
            ..Default::default()
        };
        Preview {
            clients: vec![PreviewedClient {
                node: node.to_owned(),
                resources: (0..).take(names.len()).collect(),
                ..Default::default()
            }],
            resources: names.iter().map(resource).collect(),
            ..Default::default()
        }
    }

    #[test]
    fn resources_are_deduplicated_across_controllers() {
        let mut merged = MergedPreview::new(preview("b", &["x", "y"]));
        merged.add(preview("a", &["z", "y", "x"]));
        merged.add_unreachable("c3".to_owned(), &Status::unavailable("gone"));
        let result = merged.finish();
        let resources_of = |index: usize| {
            let client = &result.clients[index];
            let name = |slot: &u32| result.resources[*slot as usize].name.as_str();
            (
                client.node.as_str(),
                client.resources.iter().map(name).collect::<Vec<_>>(),
            )
        };
        assert_eq!(resources_of(0), ("a", vec!["x", "y", "z"]));
        assert_eq!(resources_of(1), ("b", vec!["x", "y"]));
        assert_eq!(result.resources.len(), 3);
        assert_eq!(result.silent_controllers, ["c3"]);
    }
}
