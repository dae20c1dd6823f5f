//! The backup timer, set up as in `docs/guides/backup-and-restore.md`.

use super::{CONTROLLER, TOKEN, boot_with_packages, skip};

/// The timer runs, and its service does not fail while there is no controller.
const UNCONFIGURED: &str = r"
dpkg --install /mnt/*.deb
systemctl is-enabled maille-backup.timer
systemctl is-active maille-backup.timer
systemctl start maille-backup.service
test ! -e /var/lib/maille-backups
";

const BACK_UP: &str = r#"
systemctl start maille-backup.service
maille snapshot inspect /var/lib/maille-backups/*.snapshot
maille --socket /run/maille/admin.sock check | grep 'the last backup is'
"#;

/// Overrides the directory, the retention and the schedule.
const CUSTOMIZE: &str = r"
install -d -o maille /srv/backups
cd /etc/systemd/system
mkdir maille-backup.service.d maille-backup.timer.d
printf '[Service]\nEnvironment=DIRECTORY=/srv/backups KEEP=1\nReadWritePaths=/srv/backups\n' \
    > maille-backup.service.d/override.conf
printf '[Timer]\nOnCalendar=*:*:0/3\nRandomizedDelaySec=0\nAccuracySec=1s\n' \
    > maille-backup.timer.d/override.conf
systemctl daemon-reload
systemctl restart maille-backup.timer
";

const REINSTALL_AND_PURGE: &str = r#"
dpkg --remove maille-controller
test "$(systemctl is-active maille-backup.timer)" = inactive
dpkg --install /mnt/maille-controller_*.deb
systemctl is-active maille-backup.timer
cp /var/lib/maille/secrets/kek /tmp/kek
dpkg --purge maille-controller | grep 'rm -r /var/lib/maille-backup-keys/'
test ! -L /etc/systemd/system/timers.target.wants/maille-backup.timer
ls /var/lib/maille-backups/*.snapshot
test "$(stat -c '%U %a' /var/lib/maille-backup-keys)" = 'root 700'
test "$(ls /var/lib/maille-backup-keys/* | xargs)" = 'kek trust-domain'
dpkg --install /mnt/maille-controller_*.deb
maille-controller init --secrets /tmp/new --admin-dir /tmp/new-admin --trust-domain mesh.test \
    --endpoint c1:4702 --keep-kek-of /var/lib/maille-backup-keys/*
cmp /tmp/kek /tmp/new/kek
"#;

#[tokio::test]
async fn the_timer_saves_backups_that_outlive_the_package() {
    let directory = tempfile::tempdir().unwrap();
    let machine = match boot_with_packages(directory.path()).await {
        Ok(machine) => machine,
        Err(reason) => return skip(reason),
    };
    machine.run(UNCONFIGURED);
    machine.run(CONTROLLER);
    machine.until("the controller issues a token", TOKEN).await;
    machine.run(BACK_UP);
    machine.run(CUSTOMIZE);
    let has_pruned = "grep 'deleted /srv/backups/' /mnt/maille-backup.log";
    machine.until("the timer has run twice", has_pruned).await;
    machine.run(REINSTALL_AND_PURGE);
}
