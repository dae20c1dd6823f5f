//! This process's memory and its limit, as Linux reports them.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;

/// cgroup v1 has no word for "unlimited", and reports a number beyond this.
const UNLIMITED: u64 = 1 << 60;

/// Returns the resident anonymous memory in bytes. A cgroup's own count would include the page
/// cache, which the kernel reclaims, and other processes.
pub fn used() -> io::Result<u64> {
    let status = fs::read_to_string("/proc/self/status")?;
    let field = status.lines().find_map(|it| it.strip_prefix("RssAnon:"));
    let kibibytes = field.and_then(|it| it.split_whitespace().next()?.parse::<u64>().ok());
    Ok(kibibytes.ok_or(ErrorKind::InvalidData)? << 10)
}

/// Returns the lowest limit in bytes of this process's cgroup and its ancestors. `root` is the
/// directory that contains `proc` and `sys`.
pub fn limit(root: &Path) -> io::Result<Option<u64>> {
    let mut limits = Vec::new();
    for line in read_optional(&root.join("proc/self/cgroup"))?.lines() {
        let mut fields = line.splitn(3, ':').skip(1);
        let (mount, files): (_, &[_]) = match fields.next() {
            // Above `memory.high`, the kernel stalls the process.
            Some("") => ("sys/fs/cgroup", &["memory.max", "memory.high"]),
            // Controllers that share a hierarchy each have a link to its mount point.
            Some(controllers) if controllers.split(',').any(|it| it == "memory") => {
                ("sys/fs/cgroup/memory", &["memory.limit_in_bytes"])
            }
            _ => continue,
        };
        // A container may have its own cgroup mounted at the top, where the path ends too.
        let own = fields.next().unwrap_or_default().trim_start_matches('/');
        for cgroup in Path::new(own).ancestors() {
            for file in files {
                let text = read_optional(&root.join(mount).join(cgroup).join(file))?;
                limits.extend(text.trim().parse::<u64>());
            }
        }
    }
    Ok(limits.into_iter().min().filter(|it| *it < UNLIMITED))
}

/// Reads a file. One that is missing or hidden counts as empty.
fn read_optional(path: &Path) -> io::Result<String> {
    fs::read_to_string(path).or_else(|error| match error.kind() {
        ErrorKind::NotFound | ErrorKind::PermissionDenied => Ok(String::new()),
        _ => Err(error),
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[track_caller]
    fn check(cgroups: &str, files: &[(&str, &str)], expected: Option<u64>) {
        let root = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| {
            let path = root.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, format!("{text}\n")).unwrap();
        };
        write("proc/self/cgroup", cgroups);
        for (name, text) in files {
            write(&format!("sys/fs/cgroup/{name}"), text);
        }
        assert_eq!(limit(root.path()).unwrap(), expected);
    }

    #[test]
    fn the_lowest_limit_of_cgroup_v2_applies() {
        check("0::/", &[("memory.max", "9")], Some(9));
        check("0::/", &[("memory.max", "max")], None);
        check(
            "0::/",
            &[("memory.max", "9"), ("memory.high", "7")],
            Some(7),
        );
        let nested = [("a/b:c/memory.max", "9"), ("a/memory.max", "8")];
        check("0::/a/b:c", &nested, Some(8));
        check("0::/a/b:c", &nested[..1], Some(9));
    }

    #[test]
    fn cgroup_v1_is_read_on_a_host_and_in_a_container() {
        let (cgroups, top) = (
            "5:cpu:/x\n4:memory:/a\n0::/",
            "memory/memory.limit_in_bytes",
        );
        check(cgroups, &[("memory/a/memory.limit_in_bytes", "9")], Some(9));
        check(cgroups, &[(top, "9")], Some(9));
        check(cgroups, &[(top, "9223372036854771712")], None);
        check(cgroups, &[], None);
        check("4:cpu,memory:/a", &[(top, "9")], Some(9));
    }
}
