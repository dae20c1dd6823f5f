//! Statically provisioned PersistentVolumes.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, chown};

use serde_json::json;

use super::Kubernetes;

/// The user that the controller image runs as.
const CONTROLLER_UID: u32 = 2741;
/// Setgid, so that the directories that the kubelet creates as root belong to the pod's group.
const MODE: u32 = 0o2770;

impl Kubernetes {
    /// Creates a volume for each of these claims, which need not exist yet. Fails if a directory
    /// cannot be created, or the API server rejects a volume.
    pub async fn create_volumes(&self, namespace: &str, claims: &[&str]) -> anyhow::Result<()> {
        let mut volumes = Vec::new();
        for claim in claims {
            let path = self.directory().join("volumes").join(claim);
            fs::create_dir_all(&path)?;
            chown(&path, Some(CONTROLLER_UID), Some(CONTROLLER_UID))?;
            fs::set_permissions(&path, Permissions::from_mode(MODE))?;
            volumes.push(json!({
                "apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": claim},
                "spec": {
                    "capacity": {"storage": "2Gi"}, "accessModes": ["ReadWriteOnce", "ReadWriteMany"],
                    "persistentVolumeReclaimPolicy": "Retain", "hostPath": {"path": path},
                    "claimRef": {"namespace": namespace, "name": claim},
                },
            }));
        }
        let list = json!({"apiVersion": "v1", "kind": "List", "items": volumes});
        self.apply(&list.to_string()).await
    }
}
