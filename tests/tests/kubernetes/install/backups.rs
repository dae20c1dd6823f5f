//! The chart's CronJob, under the `restricted` Pod Security level.

/// Waits for the schedule. In CI, the mesh tests in `controllers::backups` run the same command.
mod full_tier {
    use std::path::PathBuf;

    use maille_tests::check::Checker;

    use super::super::*;

    /// The next full minute, and a pod's start and retries on a busy machine.
    const RUN_TIMEOUT: Duration = Duration::from_secs(240);

    /// Waits until the volume has only one backup, which is not `previous`.
    async fn next_backup(
        cluster: &Kubernetes,
        previous: Option<PathBuf>,
    ) -> anyhow::Result<PathBuf> {
        let volume = cluster.directory().join("volumes/maille-backups");
        let logs = [
            "-n",
            SYSTEM,
            "logs",
            "-lapp.kubernetes.io/name=maille-backup",
        ];
        wait::until_slow("there is a new backup", RUN_TIMEOUT, async || {
            let files = std::fs::read_dir(&volume)?.map(|it| Ok(it?.path()));
            match &files.collect::<anyhow::Result<Vec<_>>>()?[..] {
                [file] if file.extension().is_some() && Some(file) != previous.as_ref() => {
                    Ok(file.clone())
                }
                files => anyhow::bail!("{files:?}: {}", cluster.kubectl(&logs).await?),
            }
        })
        .await
    }

    #[test]
    fn the_cron_job_saves_and_prunes_backups_also_after_the_secrets_rotate() -> anyhow::Result<()> {
        Kubernetes::shared(async |cluster| {
            prepare_namespace(cluster).await?;
            cluster.load_product().await?;
            let backup = json!({"enabled": true, "schedule": "* * * * *", "keep": 1});
            let file = cluster.directory().join("values.json");
            std::fs::write(
                &file,
                values(json!({"replicas": 1, "backup": backup})).to_string(),
            )?;
            let file = format!("--values={}", file.display());
            cluster
                .apply(&cluster.maille(&["install", &file]).await?)
                .await?;
            wait_for_rollout(cluster).await?;
            let check = Checker::for_kubernetes(cluster);
            let report = check.passes("backup-recent").await?;
            report.expect("backup-recent", "ok", &["no backup"])?;

            cluster.create_volumes(SYSTEM, &["maille-backups"]).await?;
            let claim = json!({
                "apiVersion": "v1", "kind": "PersistentVolumeClaim",
                "metadata": {"name": "maille-backups", "namespace": SYSTEM},
                "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}},
            });
            cluster.apply(&claim.to_string()).await?;
            next_backup(cluster, None).await?;
            let report = check.passes("backup-recent").await?;
            report.expect("backup-recent", "ok", &["the last backup is"])?;
            ensure!(report.passed, "{report:?}");
            cluster.maille(&["ca", "rotate-secrets"]).await?;
            // Retention keeps the backup under the old key.
            std::fs::remove_file(next_backup(cluster, None).await?)?;
            let first = next_backup(cluster, None).await?;
            let second = next_backup(cluster, Some(first)).await?;
            cluster
                .maille(&["snapshot", "inspect", &second.to_string_lossy()])
                .await?;

            let account = format!("--as=system:serviceaccount:{SYSTEM}:maille-backup");
            let allowed = cluster
                .kubectl(&["-n", SYSTEM, "auth", "can-i", "--list", &account])
                .await?;
            ensure!(
                allowed.contains("snapshots") && !allowed.contains("secrets"),
                "{allowed}"
            );
            Ok(())
        })
    }
}
