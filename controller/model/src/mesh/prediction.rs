//! The mesh as a write would leave it, for warnings.

use std::sync::Arc;

use super::Mesh;
use crate::AnyObject;
use crate::command::WriteObjects;

impl Mesh {
    /// Returns this mesh and its rollout with a write, without checking its references. Unlike a
    /// later state, the result has no other user's changes.
    pub fn with_write(&self, write: &WriteObjects) -> Self {
        let mut mesh = self.clone();
        for put in &write.puts {
            if self
                .stored(&put.key)
                .is_none_or(|it| **it.json != *put.json)
                && let Ok(object) = AnyObject::from_json(put.key.kind(), &put.json)
            {
                mesh.put(object, &put.json, self.index + 1, &Arc::default());
            }
        }
        for delete in &write.deletes {
            mesh.remove(&delete.key);
        }
        if let Some(mut rollout) = mesh.rollout.take() {
            Arc::make_mut(&mut rollout).rebase(&mesh);
            mesh.rollout = Some(rollout);
        }
        mesh
    }
}
