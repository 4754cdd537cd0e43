//! Tests extended attributes: size limits, namespace permissions and the removal of file
//! capabilities.

use dfs_client::{Dfs, Settings};
use dfs_host::clock::SystemClock;
use dfs_proto::{change::XattrMode, id::InodeId};
use dfs_tests::{cluster::Cluster, kernel, logs, shell};
use std::{
    collections::BTreeSet,
    ffi::OsStr,
    fs::{self, Permissions},
    io,
    os::unix::fs::{MetadataExt, PermissionsExt, chown},
    path::Path,
    sync::Arc,
    time::Duration,
};

/// A uid that owns no files.
const STRANGER: u32 = 4242;

fn errno<T: std::fmt::Debug>(result: io::Result<T>) -> Option<i32> {
    result.expect_err("is refused").raw_os_error()
}

#[test]
fn attributes_have_the_limits_of_the_kernel() {
    let mut cluster = Cluster::start();
    let file = cluster.path().join("file");
    fs::write(&file, "some").expect("written");
    let set = |name: &str, value: &[u8]| kernel::set_xattr(&file, name, value);
    let long = format!("user.{}", "n".repeat(250));
    set(&long, &[7; 65_536]).expect("255 bytes of name, 65,536 of value");
    assert_eq!(errno(set("user.v", &[7; 65_537])), Some(libc::E2BIG));
    assert_eq!(errno(set(&format!("{long}n"), b"v")), Some(libc::ERANGE));
    // The names are limited to 64 KiB in total, so that they can be listed.
    let mut wanted = BTreeSet::from([long.clone()]);
    let refused = (1000..).find_map(|number| {
        let name = format!("user.{}{number}", "m".repeat(246));
        let set = set(&name, b"");
        if set.is_ok() {
            wanted.insert(name);
        }
        set.err()
    });
    assert_eq!(refused.and_then(|e| e.raw_os_error()), Some(libc::ENOSPC));
    assert_eq!(wanted.len(), 256);
    cluster.announce(logs::MASTER_DOWN);
    assert_eq!(cluster.mounts[0].leave(), Some(0));
    cluster.restart_master();
    cluster.mounts[0].start();
    let names = kernel::xattr_names(&file).expect("listed").into_iter();
    let names: BTreeSet<String> = names.map(|n| n.into_string().expect("ours")).collect();
    assert_eq!(names, wanted);
    let value = kernel::xattr(&file, long.as_ref()).expect("there");
    assert_eq!(value, [7; 65_536]);
    kernel::remove_xattr(&file, &long).expect("removed");
    assert_eq!(
        errno(kernel::xattr(&file, long.as_ref())),
        Some(libc::ENODATA)
    );
    cluster.end();
}

mod as_root {
    use super::*;

    #[test]
    fn attribute_namespaces_enforce_their_permissions() {
        let cluster = Cluster::start();
        shell::ok(&format!("chmod 755 {}", cluster.folder().display()));
        let file = cluster.path().join("file");
        fs::write(&file, "some").expect("written");
        fs::set_permissions(&file, Permissions::from_mode(0o644)).expect("set");
        for name in ["user.a", "trusted.b", "security.c"] {
            kernel::set_xattr(&file, name, b"v").expect("root may");
        }
        let names = || {
            let names = kernel::xattr_names(&file).expect("listed").into_iter();
            let mut names: Vec<String> = names.map(|n| n.into_string().expect("ours")).collect();
            names.sort();
            names
        };
        assert_eq!(names(), ["security.c", "trusted.b", "user.a"]);
        kernel::as_user(STRANGER, || {
            assert_eq!(names(), ["security.c", "user.a"]);
            let get = |name: &str| kernel::xattr(&file, name.as_ref());
            assert_eq!(get("user.a").expect("the file can be read"), b"v");
            assert_eq!(errno(get("trusted.b")), Some(libc::ENODATA));
            let set = |name: &str| kernel::set_xattr(&file, name, b"w");
            assert_eq!(errno(set("user.a")), Some(libc::EACCES));
            assert_eq!(errno(set("trusted.b")), Some(libc::EPERM));
            assert_eq!(errno(set("security.c")), Some(libc::EPERM));
        });
        cluster.end();
    }

    /// Stores names as a mount of 0.5.0 did.
    fn store_unchecked(cluster: &Cluster, file: &Path, names: &[&'static str]) {
        fs::File::open(file)
            .and_then(|file| file.sync_all())
            .expect("synced");
        let inode = InodeId(file.metadata().expect("is there").ino());
        let settings = Settings {
            master: vec![cluster.address().to_owned()],
            ..Settings::default()
        };
        tokio::runtime::Runtime::new()
            .expect("starts")
            .block_on(async {
                let dfs = Dfs::connect(settings, Arc::new(SystemClock))
                    .await
                    .expect("connects");
                for name in names {
                    let set =
                        dfs.setxattr(inode, (*name).into(), "old".into(), XattrMode::Any, false);
                    set.await.expect("the library stores any name");
                }
                dfs.shutdown(Duration::from_secs(60)).await.expect("ends");
            });
    }

    #[test]
    fn unchecked_names_are_refused_and_stored_ones_belong_to_the_owner() {
        const OWNER: u32 = 1000;
        let cluster = Cluster::start();
        let (top, stored) = (cluster.path(), ["colour", "system.nfs4_acl", "user."]);
        shell::ok(&format!(
            "chmod 755 {:?}; cd {top:?}; touch file; chmod 666 file",
            cluster.folder()
        ));
        let (file, past) = (&top.join("file"), &top.join(".snapshot/old/file"));
        chown(file, Some(OWNER), None).expect("root may");
        store_unchecked(&cluster, file, &stored);
        shell::ok(&cluster.dfs("snapshot create old"));
        let names = |path| kernel::xattr_names(path).expect("listed");
        for (name, refusal) in
            stored
                .into_iter()
                .zip([libc::EOPNOTSUPP, libc::EOPNOTSUPP, libc::EINVAL])
        {
            assert_eq!(
                errno(kernel::set_xattr(file, name, b"new")),
                Some(refusal),
                "{name}"
            );
        }
        kernel::as_user(STRANGER, || {
            assert!(names(file).is_empty() && names(past).is_empty());
            for name in &stored[..2] {
                let get = |path| errno(kernel::xattr(path, name.as_ref()));
                let remove = errno(kernel::remove_xattr(file, name));
                assert_eq!([get(file), get(past), remove], [Some(libc::EOPNOTSUPP); 3]);
            }
        });
        let (dfs, master) = (dfs_tests::process::binary("dfs"), cluster.address());
        shell::ok(&format!(
            "cd {top:?}; cp -a file copy; rsync -aX file synced; {dfs:?} get -a file ../got; {dfs:?} put -a file put
            {dfs:?} rm file; {dfs:?} undo /file --master {master}"
        ));
        kernel::as_user(OWNER, || {
            assert_eq!(names(file), stored);
            assert_eq!(names(past), stored[..2]);
            for name in stored {
                for path in [file, past] {
                    assert_eq!(kernel::xattr(path, name.as_ref()).expect("is read"), b"old");
                }
                kernel::remove_xattr(file, name).expect("is removed");
            }
            assert!(names(file).is_empty());
        });
        cluster.end();
    }

    #[test]
    fn a_missing_label_is_unsupported_without_selinux() {
        let cluster = Cluster::start();
        let file = cluster.path().join("file");
        fs::write(&file, "some").expect("written");
        let types = fs::read_to_string("/proc/filesystems").expect("is there");
        let absent = match types.contains("selinuxfs") {
            true => libc::ENODATA,
            // After this error, ls stops requesting labels for other files.
            false => libc::EOPNOTSUPP,
        };
        let label = OsStr::new("security.selinux");
        assert_eq!(errno(kernel::xattr(&file, label)), Some(absent));
        let other = OsStr::new("security.other");
        assert_eq!(errno(kernel::xattr(&file, other)), Some(libc::ENODATA));
        kernel::set_xattr(&file, "security.selinux", b"kept").expect("is set");
        assert_eq!(kernel::xattr(&file, label).expect("is there"), b"kept");
        cluster.end();
    }

    #[test]
    fn a_write_or_chown_removes_file_capabilities() {
        let cluster = Cluster::start();
        let file = cluster.path().join("tool");
        fs::write(&file, "some").expect("written");
        fs::set_permissions(&file, Permissions::from_mode(0o777)).expect("set");
        // Version 2, effective, CAP_NET_RAW.
        let mut value = [0_u8; 20];
        value[..8].copy_from_slice(&[1, 0, 0, 2, 0, 0x20, 0, 0]);
        let at = file.display();
        for change in [
            format!("echo more >> {at}"),
            format!("truncate -s 2 {at}"),
            format!("chown 5 {at}"),
            format!("fallocate -p -l 1 {at}"),
        ] {
            kernel::set_xattr(&file, "security.capability", &value).expect("set");
            let name = "security.capability".as_ref();
            assert_eq!(kernel::xattr(&file, name).expect("there").len(), 20);
            shell::ok(&change);
            let gone = kernel::xattr(&file, name).map_err(|error| error.raw_os_error());
            assert_eq!(gone, Err(Some(libc::ENODATA)), "after {change}");
        }
        cluster.end();
    }
}
