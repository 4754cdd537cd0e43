//! Tests a machine that boots before its master.

use super::CATCH_UP;
use dfs_tests::{
    cluster::{Cluster, Shape},
    kernel, logs,
    mount::Mount,
    shell, wait,
};
use std::{fs, io::ErrorKind, os::unix::net::UnixDatagram};

const UNIT: &str = include_str!("../../../../packaging/systemd/dfs-mount@.service");

/// Starts a mount as its unit does, and waits until it lets the boot continue.
fn boot(cluster: &Cluster, name: &str) -> Mount {
    let at = |ending: &str| cluster.folder().join(format!("{name}{ending}"));
    let systemd = UnixDatagram::bind(at(".socket")).expect("binds");
    systemd.set_nonblocking(true).expect("is set");
    let mut mount = Mount::to_be(name, &at(""), cluster.address(), &["--retry"], at(".out"));
    let notify = format!("NOTIFY_SOCKET={}", at(".socket").display());
    let before = mount.daemon().before();
    before.extend(["env".into(), notify.into()]);
    mount.daemon().start();
    let mut said = [0; 256];
    wait::until(CATCH_UP, "the boot to continue", || {
        systemd.recv(&mut said).is_ok() && said.starts_with(b"READY=1")
    });
    mount
}

#[test]
fn a_boot_continues_without_the_master_and_the_mount_point_is_inaccessible() {
    let mut cluster = Cluster::of(Shape {
        minions: 1,
        copies: 1,
        mounts: 0,
        ..Shape::default()
    });
    cluster.announce(logs::MASTER_DOWN);
    cluster.master.kill();
    let names = ["late", "stopped", "unmounted"];
    let [mut late, mut stopped, mut unmounted] = names.map(|name| boot(&cluster, name));
    let logs = late.path().join("logs");
    let written = fs::create_dir(&logs).expect_err("is covered");
    let listed = fs::read_dir(late.path()).expect_err("is covered");
    assert_eq!(
        [written.kind(), listed.kind()],
        [ErrorKind::NotConnected; 2]
    );
    assert_eq!(stopped.leave(), Some(0));
    assert_eq!(fs::read_dir(stopped.path()).expect("is bare").count(), 0);
    kernel::detach(unmounted.path()).expect("unmounts");
    assert_eq!(unmounted.daemon().wait_end(CATCH_UP), Some(0));

    cluster.start_master();
    wait::until(CATCH_UP, "the mount", || {
        kernel::statfs(late.path()).is_ok_and(|(_, _, magic)| magic == libc::FUSE_SUPER_MAGIC)
    });
    fs::create_dir(&logs).expect("is mounted");
    assert_eq!(late.leave(), Some(0));
    assert_eq!(fs::read_dir(late.path()).expect("is bare").count(), 0);
    cluster.end();
}

mod as_root {
    use super::*;

    #[test]
    fn the_unit_makes_only_an_empty_mount_point_immutable() {
        let folder = tempfile::tempdir().expect("a folder");
        let mut commands = UNIT
            .lines()
            .filter_map(|line| line.strip_prefix("ExecStartPre=-+"));
        let protect = commands.next().expect("the unit protects its mount point");
        let protect = protect.replace("$$", "$").replace("%f", "$point");
        let said = shell::ok(&format!(
        "cd {:?}; mkdir -p bare used/file; trap 'chattr -i bare used' EXIT
         for point in bare used; do {protect}; if mkdir $point/logs 2> /dev/null; then echo $point; fi; done",
        folder.path()
    ));
        assert_eq!(said.trim(), "used");
    }
}
