//! Tests limits and edge cases of names, paths and inodes.

use dfs_tests::{cluster::Cluster, logs, shell, wait};
use nix::{fcntl::OFlag, sys::stat::Mode};
use std::{
    ffi::{OsStr, OsString},
    fs, io,
    os::fd::AsRawFd,
    os::unix::{
        ffi::OsStrExt,
        fs::{FileExt, MetadataExt, OpenOptionsExt},
    },
    time::Duration,
};

#[test]
fn names_have_up_to_255_bytes_of_any_kind() {
    let mut cluster = Cluster::start();
    let at = cluster.path().to_path_buf();
    let longest = "n".repeat(255);
    fs::write(at.join(&longest), b"255").expect("255 bytes are a name");
    let error = fs::write(at.join("n".repeat(256)), b"256").expect_err("256 are too many");
    assert_eq!(error.raw_os_error(), Some(libc::ENAMETOOLONG));
    let odd = OsStr::from_bytes(b"\xff\xfe not UTF-8 \x01\n");
    fs::write(at.join(odd), b"odd").expect("any bytes are a name");
    fs::create_dir(at.join(OsStr::from_bytes(&[0xc3; 255]))).expect("of a folder too");
    cluster.mounts[0].restart();
    let mut names: Vec<OsString> = fs::read_dir(&at)
        .expect("a folder")
        .flatten()
        .map(|entry| entry.file_name())
        .collect();
    names.sort();
    let mut expected = vec![
        OsString::from(&longest),
        odd.to_owned(),
        OsStr::from_bytes(&[0xc3; 255]).to_owned(),
    ];
    expected.sort();
    assert_eq!(names, expected);
    assert_eq!(fs::read(at.join(odd)).expect("is read"), b"odd");
    cluster.end();
}

#[test]
fn paths_may_be_as_deep_as_the_kernel_allows() {
    let cluster = Cluster::start();
    let at = cluster.path();
    let mut path = at.to_path_buf();
    let part = "d".repeat(200);
    while path.as_os_str().len() + part.len() + 1 < 4094 {
        path.push(&part);
    }
    fs::create_dir_all(&path).expect("deep folders");
    let remaining = 4095 - path.as_os_str().len() - 1;
    let file = path.join("f".repeat(remaining));
    assert_eq!(file.as_os_str().len(), 4095);
    fs::write(&file, b"deep").expect("4,095 bytes are a path");
    assert_eq!(fs::read(&file).expect("is read"), b"deep");
    let error =
        fs::write(path.join("f".repeat(remaining + 1)), b"").expect_err("4,096 are too many");
    assert_eq!(error.raw_os_error(), Some(libc::ENAMETOOLONG));
    // Nests deeper than PATH_MAX.
    let deeper =
        "for i in $(seq 40); do mkdir $(printf 'e%.0s' $(seq 200)); cd e*; done; echo x > f; cat f";
    shell::ok(&format!(
        "cd {}; {deeper}; rm -r {}/*",
        path.display(),
        at.display()
    ));
    cluster.end();
}

#[test]
fn invalid_namespace_operations_return_posix_errors() {
    let cluster = Cluster::start();
    let at = cluster.path();
    let errno = |result: io::Result<()>| result.expect_err("is invalid").raw_os_error();
    fs::create_dir_all(at.join("a/b")).expect("folders");
    fs::write(at.join("f"), b"").expect("a file");
    assert_eq!(
        errno(fs::rename(at.join("a"), at.join("a/b/c"))),
        Some(libc::EINVAL)
    );
    assert_eq!(errno(fs::remove_dir(at.join("a"))), Some(libc::ENOTEMPTY));
    assert_eq!(errno(fs::remove_dir(at.join("f"))), Some(libc::ENOTDIR));
    assert_eq!(errno(fs::remove_file(at.join("none"))), Some(libc::ENOENT));
    assert_eq!(errno(fs::create_dir(at.join("f"))), Some(libc::EEXIST));
    assert_eq!(
        errno(fs::hard_link(at.join("a"), at.join("l"))),
        Some(libc::EPERM)
    );
    let refuse =
        dfs_tests::kernel::rename_flags(&at.join("f"), &at.join("a"), libc::RENAME_NOREPLACE);
    assert_eq!(errno(refuse), Some(libc::EEXIST));
    fs::write(at.join("g"), b"g").expect("a file");
    dfs_tests::kernel::rename_flags(&at.join("f"), &at.join("g"), libc::RENAME_EXCHANGE)
        .expect("they change places");
    assert_eq!(fs::read(at.join("f")).expect("is read"), b"g");
    cluster.end();
}

/// The path through which other processes reach a descriptor.
fn path_of(file: &fs::File) -> String {
    format!("/proc/{}/fd/{}", std::process::id(), file.as_raw_fd())
}

fn wait_for_inodes(cluster: &Cluster, count: u64) {
    wait::until(
        Duration::from_secs(20),
        "unused files to be deleted",
        || cluster.status().space.inodes_used == count,
    );
}

#[test]
fn an_unnamed_file_is_deleted_at_close_unless_it_is_linked() {
    let mut cluster = Cluster::start();
    cluster.announce(logs::MASTER_DOWN);
    cluster.add_mount();
    let at = cluster.path().to_path_buf();
    let before = fs::metadata(&at).expect("stat");
    let bytes = vec![7; 300_000];
    let [linked, dropped] = [0, libc::O_EXCL].map(|flag| {
        let mut options = fs::File::options();
        options
            .write(true)
            .mode(0o600)
            .custom_flags(libc::O_TMPFILE | flag);
        let file = options.open(&at).expect("O_TMPFILE");
        file.write_all_at(&bytes, 0).expect("write");
        let stat = file.metadata().expect("fstat");
        assert_eq!((stat.nlink(), stat.mode()), (0, 0o100_600));
        file
    });
    cluster.restart_master();
    assert_eq!(fs::read_dir(&at).expect("list").count(), 0);
    assert_eq!(
        fs::metadata(&at).expect("stat").modified().ok(),
        before.modified().ok()
    );
    let link = |file, name| {
        shell::run(&format!("ln -L {} {}/{name}", path_of(file), at.display()))
            .status
            .success()
    };
    let elsewhere = cluster.mounts[1].path().join("linked");
    assert!(!elsewhere.exists());
    assert!(link(&linked, "linked") && !link(&dropped, "dropped"));
    assert_eq!(linked.metadata().expect("fstat").nlink(), 1);
    drop((linked, dropped));
    wait_for_inodes(&cluster, 2);
    assert!(fs::read(elsewhere).expect("read") == bytes);
    cluster.end();
}

#[test]
fn a_path_descriptor_keeps_a_replaced_file_until_it_is_closed() {
    let mut cluster = Cluster::start();
    cluster.add_mount();
    let at = cluster.path();
    let saves = ["echo new > g; mv g f", "mv f f~; echo new > f; rm f~"];
    for save in saves {
        // The first mount has never opened this file.
        shell::ok(&format!(
            "cd {}; rm -f f; echo old > f",
            cluster.mounts[1].path().display()
        ));
        let held = nix::fcntl::open(
            &at.join("f"),
            OFlag::O_PATH | OFlag::O_CLOEXEC,
            Mode::empty(),
        );
        let held = fs::File::from(held.expect("O_PATH"));
        // The deletion of `later` shows that the mount has sent its pending closes.
        shell::ok(&format!(
            "cd {}; {save}; touch later; rm later",
            at.display()
        ));
        wait_for_inodes(&cluster, 3);
        assert_eq!(fs::read(path_of(&held)).expect(save), b"old\n");
        assert_eq!(held.metadata().expect("fstat").nlink(), 0);
        drop(held);
        wait_for_inodes(&cluster, 2);
    }
    cluster.end();
}

#[test]
fn a_stale_cached_name_does_not_keep_a_removed_file() {
    let mut cluster = Cluster::start();
    cluster.add_mount();
    let [here, there] = [0, 1].map(|mount| cluster.mounts[mount].path().display());
    shell::ok(&format!(
        "cd {here}; touch a b c; mv {there}/a {there}/b; cat b; mv c b"
    ));
    wait_for_inodes(&cluster, 2);
    cluster.end();
}

#[test]
fn inode_numbers_fit_32_bits_and_never_repeat_after_a_restart() {
    let mut cluster = Cluster::start();
    cluster.announce(logs::MASTER_DOWN);
    let create = |cluster: &Cluster| {
        let file = tempfile::NamedTempFile::new_in(cluster.path()).expect("create");
        u32::try_from(file.as_file().metadata().expect("fstat").ino()).expect("32 bits")
    };
    let first = create(&cluster);
    cluster.restart_master();
    assert!(create(&cluster) > first);
    cluster.end();
}

/// statx(2) reaches FUSE since Linux 6.6.
#[test]
fn the_birth_time_survives_writes_and_renames() {
    let cluster = Cluster::start();
    let at = cluster.path();
    let new = fs::File::create(at.join("a"))
        .and_then(|file| file.metadata())
        .expect("create");
    shell::ok(&format!(
        "cd {}; echo x > a; touch -d @-1.25 a; mv a b",
        at.display()
    ));
    let later = fs::metadata(at.join("b")).expect("stat");
    assert_eq!(
        later.created().expect("birth time"),
        new.modified().expect("mtime")
    );
    assert_eq!((later.mtime(), later.mtime_nsec()), (-2, 750_000_000));
    cluster.end();
}

mod as_root {
    use super::*;

    #[test]
    fn a_pinned_file_survives_its_replacement_on_another_mount() {
        let cluster = Cluster::with_mounts(2);
        let [here, there] = cluster.paths::<2>();
        fs::write(there.join("f"), "old").expect("writes");
        let flags = OFlag::O_PATH | OFlag::O_CLOEXEC;
        let held = nix::fcntl::open(&here.join("f"), flags, Mode::empty());
        let held = fs::File::from(held.expect("O_PATH"));
        dfs_tests::kernel::xattr(&here.join("f"), dfs_proto::mount::PIN_XATTR.as_ref())
            .expect("pins");
        shell::ok(&format!(
            "cd {there:?}; echo new > g; mv g f; touch later; rm later"
        ));
        wait_for_inodes(&cluster, 3);
        assert_eq!(fs::read(here.join("f")).expect("the name"), b"new\n");
        assert_eq!(fs::read(path_of(&held)).expect("the pin"), b"old");
        drop(held);
        wait_for_inodes(&cluster, 2);
        cluster.end();
    }
}
