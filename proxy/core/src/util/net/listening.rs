//! Detects whether another user listens in this network namespace. In a pod, that is the
//! application.

use std::io;

/// The kernel's TCP socket tables. An IP family that the host lacks has no table.
const TABLES: [&str; 2] = ["/proc/self/net/tcp", "/proc/self/net/tcp6"];
/// The listening state, as the tables print it.
const TCP_LISTEN: &str = "0A";

/// Returns whether a process of another user listens on TCP.
pub fn other_user_listens() -> io::Result<bool> {
    let own_uid = rustix::process::getuid().as_raw();
    for table in TABLES {
        match std::fs::read_to_string(table) {
            Ok(table) if listener_uids(&table).any(|uid| uid != own_uid) => return Ok(true),
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    Ok(false)
}

/// Returns the UIDs of listening sockets. The columns are `sl local_address rem_address st tx:rx
/// tr:when retrnsmt uid …`.
fn listener_uids(table: &str) -> impl Iterator<Item = u32> {
    let lines = table.lines().skip(1);
    lines.filter_map(|line| {
        let mut fields = line.split_ascii_whitespace().skip(3);
        (fields.next()? == TCP_LISTEN).then_some(())?;
        fields.nth(3)?.parse().ok()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_uids_of_listening_sockets_are_returned() {
        let table = "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode
   0: 0100007F:1296 00000000:0000 0A 00000000:00000000 00:00000000 00000000  2740        0 21 1 0 100 0 0 10 0
   1: 00000000:1F90 00000000:0000 0A 00000000:00000000 00:00000000 00000000  1000        0 22 1 0 100 0 0 10 0
   2: 0100007F:1F90 0100007F:9C40 01 00000000:00000000 00:00000000 00000000  1001        0 23 1 0 20 4 30 10 -1
";
        let uids: Vec<u32> = listener_uids(table).collect();
        assert_eq!(uids, [2740, 1000]);
    }
}
