//! Tests that ACL and owner changes take effect immediately on other mounts, despite kernel caches.

use dfs_tests::{cluster::Cluster, kernel, logs, shell, wait};
use std::{
    fs::{self, Permissions},
    os::fd::AsRawFd,
    os::unix::fs::{MetadataExt, PermissionsExt, chown},
    path::{Path, PathBuf},
    sync::atomic::{AtomicBool, Ordering},
    thread,
};

/// A uid that owns no files.
const STRANGER: u32 = 4242;

const ACCESS: &str = "system.posix_acl_access";

/// Encodes an ACL that grants `rights` to `STRANGER`, with a full mask.
fn list(rights: u8) -> Vec<u8> {
    let mut bytes = vec![2, 0, 0, 0];
    let no_id = u32::MAX;
    let entries = [(1, 7, no_id), (2, rights, STRANGER), (4, 0, no_id)];
    for (tag, rights, id) in entries.into_iter().chain([(16, 7, no_id), (32, 0, no_id)]) {
        bytes.extend([tag, 0, rights, 0]);
        bytes.extend(id.to_le_bytes());
    }
    bytes
}

fn two_mounts() -> (Cluster, [PathBuf; 2]) {
    let cluster = Cluster::with_mounts(2);
    shell::ok(&format!("chmod 755 {}", cluster.folder().display()));
    let mounts = cluster.paths::<2>();
    (cluster, mounts)
}

mod as_root {
    use super::*;

    #[test]
    fn a_busy_directory_shows_its_new_permissions_and_name_at_once() {
        let (cluster, mounts) = two_mounts();
        let paths = mounts.clone().map(|mount| mount.join("busy"));
        fs::create_dir(&paths[0]).expect("made");
        let chmod =
            |path, mode| fs::set_permissions(path, Permissions::from_mode(mode)).expect("set");
        // Changes by both mounts end the directory's lease, so each check caches only its permissions.
        let check = |expected: bool| {
            for (number, path) in paths.iter().cycle().take(12).enumerate() {
                assert_eq!(
                    kernel::as_user(STRANGER, || kernel::may(path, libc::R_OK)),
                    expected
                );
                let entry = path.join("entry");
                [fs::create_dir, fs::remove_dir][number % 2](entry).expect("changed");
            }
        };
        for round in 0..6 {
            let (one, other) = (&paths[round % 2], &paths[1 - round % 2]);
            chmod(one, 0o770);
            check(false);
            for rights in [4, 0, 4] {
                kernel::set_xattr(one, ACCESS, &list(rights)).expect("set");
                check(rights > 0);
            }
            chmod(other, 0o710);
            check(false);
            kernel::remove_xattr(one, ACCESS).expect("removed");
            fs::rename(one, one.with_extension("old")).expect("moved");
            assert!(!other.exists());
            fs::rename(other.with_extension("old"), other).expect("moved");
        }
        cluster.end();
    }

    #[test]
    fn an_acl_change_takes_effect_on_every_mount_at_once() {
        let (cluster, [here, there]) = two_mounts();
        let file = |mount: &Path| mount.join("file");
        fs::write(file(&here), "some").expect("written");
        fs::set_permissions(file(&here), Permissions::from_mode(0o700)).expect("set");
        let may =
            |through: &Path| kernel::as_user(STRANGER, || kernel::may(&file(through), libc::R_OK));
        let given = |through: &Path, rights: u8| {
            kernel::set_xattr(&file(through), ACCESS, &list(rights)).expect("set");
        };
        for round in 0..60 {
            let (one, other) = match round % 2 {
                0 => (&here, &there),
                _ => (&there, &here),
            };
            assert!(!may(one) && !may(other), "round {round}: not yet");
            given(one, 4);
            assert!(may(other) && may(one), "round {round}: given");
            // chmod clears the mask and then restores it.
            fs::set_permissions(file(other), Permissions::from_mode(0o700)).expect("set");
            assert!(!may(one) && !may(other), "round {round}: masked");
            fs::set_permissions(file(one), Permissions::from_mode(0o740)).expect("set");
            assert!(may(other) && may(one), "round {round}: unmasked");
            match round % 3 {
                0 => given(other, 0),
                1 => {
                    kernel::remove_xattr(&file(other), ACCESS).expect("removed");
                    fs::set_permissions(file(one), Permissions::from_mode(0o700)).expect("set");
                }
                _ => {
                    fs::remove_file(file(other)).expect("removed");
                    fs::write(file(one), "some").expect("written");
                    fs::set_permissions(file(one), Permissions::from_mode(0o700)).expect("set");
                }
            }
        }
        cluster.end();
    }

    #[test]
    fn a_former_owner_cannot_chmod_on_another_mount() {
        let (cluster, [here, there]) = two_mounts();
        let file = |mount: &Path| mount.join("file");
        fs::write(file(&here), "some").expect("written");
        let lets_all_write = |through: &Path| {
            let all = Permissions::from_mode(0o666);
            kernel::as_user(STRANGER, || fs::set_permissions(file(through), all))
        };
        for round in 0..100 {
            fs::set_permissions(file(&here), Permissions::from_mode(0o600)).expect("set");
            if round % 2 == 0 {
                // The other kernel has cached root as the owner.
                assert_eq!(fs::metadata(file(&there)).expect("is there").uid(), 0);
            }
            chown(file(&here), Some(STRANGER), None).expect("given");
            lets_all_write(&there)
                .unwrap_or_else(|error| panic!("round {round}, its owner: {error}"));
            fs::set_permissions(file(&here), Permissions::from_mode(0o600)).expect("set");
            // The other kernel has cached `STRANGER` as the owner.
            let seen = fs::metadata(file(&there)).expect("is there");
            assert_eq!((seen.uid(), seen.mode() & 0o777), (STRANGER, 0o600));
            chown(file(&here), Some(0), None).expect("taken");
            let refused = lets_all_write(&there).map_err(|error| error.raw_os_error());
            assert_eq!(refused, Err(Some(libc::EPERM)), "round {round}");
            let left = fs::metadata(file(&here)).expect("is there");
            assert_eq!(left.mode() & 0o777, 0o600, "round {round}");
        }
        cluster.end();
    }

    /// A write, and a burst of entries, end the other mount's lease before the chown.
    #[test]
    fn a_new_owner_can_chmod_at_once_after_any_earlier_change() {
        let (cluster, [here, there]) = two_mounts();
        fs::write(here.join("file"), "some").expect("written");
        fs::create_dir(here.join("dir")).expect("made");
        for name in ["file", "dir"] {
            let (ours, theirs) = (here.join(name), there.join(name));
            for round in 0..5 {
                chown(&ours, Some(0), None).expect("taken");
                assert_eq!(fs::metadata(&theirs).expect("is there").uid(), 0);
                match name {
                    "file" => fs::write(&ours, "more").expect("written"),
                    _ => (0..70).for_each(|entry| {
                        fs::create_dir(ours.join(format!("{round}-{entry}"))).expect("made");
                    }),
                }
                chown(&ours, Some(STRANGER), None).expect("given");
                let closed = Permissions::from_mode(0o700);
                kernel::as_user(STRANGER, || fs::set_permissions(&theirs, closed))
                    .unwrap_or_else(|error| panic!("{name}, round {round}: {error}"));
            }
        }
        cluster.end();
    }

    #[test]
    fn a_new_owner_can_chmod_through_each_hard_link() {
        let (cluster, [here, there]) = two_mounts();
        let names = ["file", "link", "other"];
        fs::write(here.join("file"), "some").expect("written");
        for name in &names[1..] {
            fs::hard_link(here.join("file"), here.join(name)).expect("linked");
        }
        for name in names {
            chown(here.join("file"), Some(0), None).expect("taken");
            for seen in names {
                assert_eq!(fs::metadata(there.join(seen)).expect("is there").uid(), 0);
            }
            chown(here.join("file"), Some(STRANGER), None).expect("given");
            let closed = Permissions::from_mode(0o700);
            kernel::as_user(STRANGER, || fs::set_permissions(there.join(name), closed))
                .expect(name);
        }
        cluster.end();
    }

    #[test]
    fn a_path_through_the_root_meets_its_new_owner_after_an_outage() {
        let (mut cluster, [here, there]) = two_mounts();
        cluster.announce(&[logs::MASTER_DOWN, logs::MINION_DOWN].concat());
        let former = STRANGER + 1;
        chown(&here, Some(former), None).expect("given");
        fs::set_permissions(&here, Permissions::from_mode(0o700)).expect("set");
        assert_eq!(fs::metadata(&there).expect("is there").uid(), former);
        chown(&here, Some(STRANGER), None).expect("given");
        shell::ok(&format!("sync {here:?}"));
        cluster.master.kill();
        let [new, old] = [STRANGER, former].map(|user| {
            let path = there.join(user.to_string());
            thread::spawn(move || kernel::as_user(user, || fs::write(path, "some")))
        });
        // These return once the mount answers from memory.
        let as_user = format!("setpriv --reuid={STRANGER} --clear-groups");
        shell::ok(&format!("{as_user} sh -c 'df {there:?}; ls -ld {there:?}'"));
        wait::last(std::time::Duration::from_secs(1));
        cluster.start_master();
        new.join().expect("ends").expect("the owner creates");
        let refused = old.join().expect("ends").expect_err("is a stranger now");
        assert_eq!(refused.raw_os_error(), Some(libc::EACCES));
        cluster.end();
    }

    #[test]
    fn a_former_owner_changes_no_acl() {
        let (cluster, [here, there]) = two_mounts();
        fs::create_dir(here.join("dir")).expect("made");
        let file = fs::File::open(here.join("dir")).expect("opens");
        // This path causes no lookup, so the kernel checks the owner that it has.
        let open = PathBuf::from(format!("/proc/self/fd/{}/", file.as_raw_fd()));
        for removes in [false, true] {
            chown(&open, Some(STRANGER), None).expect("given");
            kernel::as_user(STRANGER, || kernel::set_xattr(&open, ACCESS, &list(4))).expect("set");
            chown(there.join("dir"), Some(0), None).expect("taken");
            let changed = kernel::as_user(STRANGER, || match removes {
                true => kernel::remove_xattr(&open, ACCESS),
                false => kernel::set_xattr(&open, ACCESS, &list(7)),
            });
            assert_eq!(
                changed.expect_err("refused").raw_os_error(),
                Some(libc::EPERM)
            );
        }
        drop(file);
        cluster.end();
    }

    #[test]
    fn no_kernel_caches_an_acl_that_changed_during_its_fetch() {
        let (cluster, [here, there]) = two_mounts();
        let file = |mount: &Path| mount.join("file");
        fs::write(file(&here), "some").expect("written");
        fs::set_permissions(file(&here), Permissions::from_mode(0o700)).expect("set");
        let done = AtomicBool::new(false);
        // Background threads check access continuously, so that ACL fetches race with changes. A check
        // that starts after a change has returned must see that change.
        thread::scope(|scope| {
            for mount in [&here, &here, &there, &there] {
                let done = &done;
                let path = file(mount);
                scope.spawn(move || {
                    kernel::as_user(STRANGER, || {
                        while !done.load(Ordering::Relaxed) {
                            let _ = kernel::may(&path, libc::R_OK);
                        }
                    });
                });
            }
            let stale = (0..400_u32).find(|round| {
                let rights = if round % 2 == 0 { 4 } else { 0 };
                let setter = if round % 4 < 2 { &here } else { &there };
                kernel::set_xattr(&file(setter), ACCESS, &list(rights)).expect("set");
                let seen = [&here, &there].map(|mount| {
                    let path = file(mount);
                    kernel::as_user(STRANGER, || kernel::may(&path, libc::R_OK))
                });
                seen != [rights == 4; 2]
            });
            done.store(true, Ordering::Relaxed);
            assert_eq!(stale, None, "a round in which a stale ACL was enforced");
        });
        cluster.end();
    }

    #[test]
    fn new_files_inherit_the_default_acl_on_every_mount() {
        let (cluster, [here, there]) = two_mounts();
        let dir = |mount: &Path| mount.join("dir");
        fs::create_dir(dir(&here)).expect("made");
        assert_eq!(fs::read_dir(dir(&there)).expect("listed").count(), 0);
        let default = "system.posix_acl_default";
        for round in 0..20_u8 {
            let (one, other) = match round % 2 {
                0 => (&here, &there),
                _ => (&there, &here),
            };
            kernel::set_xattr(&dir(one), default, &list(round % 8)).expect("set");
            let name = format!("f{round}");
            fs::write(dir(other).join(&name), "").expect("made");
            let found = kernel::xattr(&dir(one).join(&name), ACCESS.as_ref()).expect("inherited");
            let mut wanted = list(round % 8);
            // The requested mode 0666 limits the owner and the mask, and grants nothing to other users.
            (wanted[4 + 2], wanted[4 + 3 * 8 + 2]) = (6, 6);
            assert_eq!(found, wanted, "round {round}");
            let mode = fs::metadata(dir(one).join(&name)).expect("there").mode();
            assert_eq!(mode & 0o777, 0o660, "round {round}");
            kernel::remove_xattr(&dir(other), default).expect("removed");
            let name = format!("g{round}");
            fs::write(dir(one).join(&name), "").expect("made");
            let none = kernel::xattr(&dir(other).join(&name), ACCESS.as_ref());
            assert_eq!(none.expect_err("none").raw_os_error(), Some(libc::ENODATA));
        }
        cluster.end();
    }
}
