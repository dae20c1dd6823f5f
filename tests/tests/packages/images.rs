//! The container images: the proxy's file capability, and the programs that `maille-init` calls.

use std::fs;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Command;

use maille_tests::binaries::{Binaries, repository};
use maille_tests::tier::skip;

use super::dist::IMAGES;
use super::licenses::{check_copyright, check_debian_licenses};
use super::{PROXY_UID, error_of, is_installed, output_of, run};

/// Unpacks an image's only layer, which is its largest blob. Returns the root directory.
pub(super) fn unpack(directory: &Path, image: &str) -> PathBuf {
    let root = directory.join(image);
    let script = "mkdir $0.oci $0 && tar -xf $0.tar -C $0.oci && cd $0.oci/blobs/sha256 &&
        tar --xattrs --xattrs-include='*' -xf $(ls -S | head -n 1) -C $0";
    run(Command::new("sh").args(["-c", script]).arg(&root));
    root
}

/// Starts the proxy as a container runtime does, with `no_new_privs` and this bounding set. Returns
/// its permitted and effective capabilities.
fn capabilities(root: &Path, bounding_set: &str) -> [u64; 2] {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut proxy = Command::new("setpriv")
        .args(["--no-new-privs", "--clear-groups", "--reuid", PROXY_UID])
        .arg(format!("--bounding-set={bounding_set}"))
        .arg("./maille-proxy")
        .args(["await", "--timeout=60s", "--address"])
        .arg(listener.local_addr().unwrap().to_string())
        .current_dir(root.join("usr/bin"))
        .spawn()
        .unwrap();
    // The connection shows that the proxy has started.
    let timeout = Some(std::time::Duration::from_secs(60));
    socket2::SockRef::from(&listener)
        .set_read_timeout(timeout)
        .unwrap();
    let started = listener.accept();
    let status = fs::read_to_string(format!("/proc/{}/status", proxy.id())).unwrap();
    proxy.kill().unwrap();
    proxy.wait().unwrap();
    started.expect("the proxy starts");
    ["CapPrm:\t", "CapEff:\t"].map(|key| {
        let mask = status.lines().find_map(|line| line.strip_prefix(key));
        u64::from_str_radix(mask.unwrap(), 16).unwrap()
    })
}

#[test]
fn the_images_have_the_capability_and_the_programs_that_they_need() {
    const NET_RAW: u64 = 1 << 13;
    if !rustix::process::geteuid().is_root() {
        return skip("file capabilities and namespaces need root");
    }
    let directory = tempfile::tempdir().unwrap();
    run(Command::new(repository("cli/packaging/images"))
        .arg(Binaries::get().directory())
        .arg(directory.path()));

    let proxy = unpack(directory.path(), "maille-proxy");
    assert_eq!(capabilities(&proxy, "-all"), [0, 0]);
    assert_eq!(capabilities(&proxy, "-all,+net_raw"), [NET_RAW, 0]);

    let init = unpack(directory.path(), "maille-init");
    let script = "ip link set lo up && mkdir $0/proc $0/dev &&
        mount --rbind /proc $0/proc && mount --rbind /dev $0/dev &&
        for options in --iptables=nft --iptables=legacy --backend=nftables; do
            chroot $0 maille-init --preserve-source $options &&
            chroot $0 maille-init --preserve-source $options --check || exit 1
        done";
    run(Command::new("unshare")
        .args(["--net", "--mount", "sh", "-c", script])
        .arg(init));
}

#[test]
fn the_profile_selects_the_build_of_the_images() {
    let make = |arguments: &[&str]| {
        let mut make = Command::new("make");
        make.args(["--dry-run", "images"])
            .args(arguments)
            .env("PROFILE", "of-another-tool")
            .env_remove("MAKEFLAGS")
            .current_dir(repository(""));
        make
    };
    let steps = |arguments: &[&str]| {
        let commands = run(&mut make(arguments));
        ["packaging/build ", "cargo programs", "images-dev "].map(|step| commands.contains(step))
    };
    assert_eq!(steps(&[]), [true, false, false]);
    assert_eq!(steps(&["PROFILE=dev"]), [false, true, true]);
    let error = error_of(&mut make(&["PROFILE=debug"]));
    assert!(error.contains("'debug'; use release or dev"), "{error}");
}

#[test]
fn dev_images_are_stripped_and_always_tagged_dev() {
    if !is_installed("dpkg-query") {
        return skip("there is no dpkg-query");
    }
    let directory = tempfile::tempdir().unwrap();
    let (bin, out) = (Binaries::get().directory(), directory.path());
    let mut images = Command::new(repository("cli/packaging/images-dev"));
    run(images.arg(bin).arg(out));
    for name in IMAGES {
        let root = unpack(out, name);
        let index = fs::read_to_string(out.join(format!("{name}.oci/index.json"))).unwrap();
        let reference = format!("\"localhost/{name}:dev\"");
        assert!(index.contains(&reference), "{index}");
        let program = root.join("usr/bin").join(name);
        run(Command::new(&program).arg("--version"));
        let sections = run(Command::new("readelf").arg("--sections").arg(&program));
        assert!(!sections.contains(".symtab"), "{name} is not stripped");
        check_copyright(&root.join(format!("usr/share/doc/{name}/copyright")));
    }
    let error = error_of(images.args(["localhost", "1.0.0"]));
    assert!(error.contains("always tagged dev"), "{error}");
}

/// Runs on either architecture, and builds for the other one.
#[test]
fn images_for_another_architecture_hold_only_its_programs_and_libraries() {
    let (architecture, processor, machine) = if cfg!(target_arch = "aarch64") {
        ("amd64", "x86_64", "X86-64")
    } else {
        ("arm64", "aarch64", "AArch64")
    };
    if !rustix::process::geteuid().is_root() {
        return skip("chroot needs root");
    }
    let directory = tempfile::tempdir().unwrap();
    let (sysroot, bin) = (
        directory.path().join("sysroot"),
        directory.path().join("bin"),
    );
    run(Command::new(repository("cli/packaging/sysroot"))
        .arg(architecture)
        .arg(&sysroot));
    // The script only copies the binaries, so any program of that architecture can replace them.
    fs::create_dir(&bin).unwrap();
    for binary in Binaries::get().all() {
        let copy = bin.join(binary.file_name().unwrap());
        fs::copy(sysroot.join("usr/sbin/nft"), copy).unwrap();
    }
    fs::write(bin.join("copyright"), "").unwrap();
    let mut images = Command::new(repository("cli/packaging/images"));
    images.arg(&bin).arg(directory.path());
    let mixed = output_of(&mut images);
    let error = String::from_utf8_lossy(&mixed.stderr);
    assert!(
        error.contains(&format!("is not for {architecture}")),
        "{error}"
    );
    run(images.env("IMAGE_SYSROOT", &sysroot));

    let archive = directory.path().join("maille-init.tar");
    let found = run(Command::new("skopeo")
        .args(["inspect", "--format={{.Architecture}}"])
        .arg(format!("oci-archive:{}", archive.display())));
    assert_eq!(found.trim(), architecture);
    let init = unpack(directory.path(), "maille-init");
    check_debian_licenses(&init);
    let script = "find . -type f -exec readelf --file-header {} + | grep Machine: | sort -u";
    let mut list = Command::new("sh");
    let machines = run(list
        .args(["-c", script])
        .env("LC_ALL", "C")
        .current_dir(&init));
    assert!(
        machines.lines().count() == 1 && machines.contains(machine),
        "{machines}"
    );

    // QEMU cannot change firewall rules, so this only has the loader resolve every library.
    let script = format!(
        "cp \"$(command -v qemu-{processor}-static)\" $0/qemu &&
        for program in sbin/xtables-nft-multi sbin/nft; do
            chroot $0 /qemu -E LD_TRACE_LOADED_OBJECTS=1 /usr/$program || exit 1
        done &&
        chroot $0 /qemu /usr/sbin/iptables-legacy --jump REDIRECT --help"
    );
    let printed = run(Command::new("unshare")
        .args(["--net", "sh", "-c", &script])
        .arg(init));
    assert!(!printed.contains("not found"), "{printed}");
    assert!(printed.contains("REDIRECT target options"), "{printed}");
}
