//! What a stream would be sent by a change, found out on a copy.

use std::sync::Arc;

use xds_api::resource::Resource;
use xds_api::type_url::TypeUrl;

use super::{ClientView, MeshSnapshot, ResourceCache, Response, Session};

/// One resource of a response that would go out.
#[derive(Debug, Clone)]
pub(crate) struct ResourceUpdate {
    pub(crate) kind: TypeUrl,
    pub(crate) name: Arc<str>,
    /// As the client was to have it before; `None`: not at all.
    pub(crate) before: Option<Arc<Resource>>,
    /// As it would be; `None`: removed.
    pub(crate) after: Option<Arc<Resource>>,
}

/// A state of the mesh, and resources made from it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CachedSnapshot<'a> {
    pub(crate) cache: &'a ResourceCache,
    pub(crate) published: &'a Arc<MeshSnapshot>,
}

impl Session {
    /// What would be sent as the mesh goes from one state to another, were everything until then accepted. `alone`: the stream is of one type.
    pub(crate) fn preview(
        &self,
        current: CachedSnapshot<'_>,
        next: CachedSnapshot<'_>,
        single_type: bool,
    ) -> Vec<ResourceUpdate> {
        let mut copy = self.clone();
        copy.advance(current.cache, current.published.clone());
        copy.drain(current.cache, single_type);
        copy.advance(next.cache, next.published.clone());
        let responses = copy.drain(next.cache, single_type);
        let view = ClientView::new(current.cache, current.published, &self.client);
        let before = |kind, name: &Arc<str>| view.get(kind, name).map(|found| found.resource);
        let mut updates = Vec::new();
        for response in responses {
            let kind = response.kind;
            updates.extend(response.removed.into_iter().map(|name| ResourceUpdate {
                before: before(kind, &name),
                kind,
                name,
                after: None,
            }));
            updates.extend(
                response
                    .resources
                    .into_iter()
                    .map(|resource| ResourceUpdate {
                        before: before(kind, resource.name()),
                        kind,
                        name: resource.name().clone(),
                        after: Some(resource),
                    }),
            );
        }
        updates
    }

    fn drain(&mut self, cache: &ResourceCache, single_type: bool) -> Vec<Response> {
        let mut responses = Vec::new();
        loop {
            self.server.assume_accepted();
            let response = match single_type {
                true => self.next_single_type(cache),
                false => self.next(cache),
            };
            match response {
                Some(response) => responses.push(response),
                None => return responses,
            }
        }
    }
}
