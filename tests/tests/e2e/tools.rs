//! Runs everyday tools (cp, git, tar, SQLite, rsync, vim, fio) on a mount, with real data.

use dfs_tests::{cluster::Cluster, kernel, long, pattern, shell, tree, wait};
use std::{
    fs::{self, File, OpenOptions},
    io::Write,
    os::unix::fs::{FileExt, MetadataExt},
    path::Path,
    sync::atomic::{AtomicBool, Ordering},
    thread,
};

/// A tree of real files of this machine.
fn real() -> &'static str {
    match long() {
        true => "/usr/include/linux",
        false => "/usr/include/linux/netfilter",
    }
}

#[test]
fn a_big_file_reads_back_after_caches_are_dropped() {
    let mut cluster = Cluster::start();
    let bytes = if long() { 2 << 30 } else { 80 << 20 };
    let path = cluster.path().join("big");
    pattern::write(&path, 1, bytes).expect("is written");
    pattern::verify_uncached(&path, 1, bytes).expect("reads back through this mount");
    cluster.mounts[0].remount();
    pattern::verify(&path, 1, bytes).expect("reads back through a new mount");
    cluster.end();
}

#[test]
fn git_works_from_init_to_clone() {
    let cluster = Cluster::start();
    let at = cluster.path().display();
    let source = real();
    let identity = "-c user.name=a -c user.email=a@example.org -c gc.auto=0";
    shell::ok(&format!(
        "cd {at}; git init -q r; cd r; cp -rL {source} tree; git {identity} add -A
         git {identity} commit -qm one; echo more > tree/more; git {identity} add -A
         git {identity} commit -qm two; git gc -q; git fsck --strict; git status --porcelain
         cd ..; git clone -q r s; diff -r --exclude .git r s; git -C s fsck --strict"
    ));
    cluster.end();
}

#[test]
fn sqlite_keeps_its_integrity_in_both_journal_modes() {
    let mut cluster = Cluster::start();
    let at = cluster.path().to_path_buf();
    let rows = if long() { 20_000 } else { 1_000 };
    for mode in ["delete", "wal"] {
        let base = at.join(format!("{mode}.db"));
        let base = base.display();
        shell::ok(&format!(
            "{{ echo 'pragma journal_mode={mode}; pragma synchronous=full;'
                echo 'create table t(id integer primary key, text text);'
                for part in 1 2 3 4 5 6 7 8 9 10; do
                  echo \"begin; with recursive n(i) as (select 1 union all select i+1 from n limit {rows}/10)
                    insert into t(text) select hex(randomblob(60)) from n; commit;\"
                  echo 'update t set text = text || id where id % 7 = 0;'
                  echo 'delete from t where id % 13 = 0;'
                done
                echo 'vacuum;'; }} | sqlite3 -bail {base}"
        ));
        cluster.mounts[0].restart();
        let said = shell::ok(&format!(
            "sqlite3 {base} 'pragma integrity_check; select count(*) > 0 from t;'"
        ));
        assert_eq!(said, "ok\n1\n", "journal mode {mode}");
    }
    cluster.end();
}

#[test]
fn a_second_rsync_has_nothing_to_do() {
    let cluster = Cluster::start();
    let (at, source) = (cluster.path().display(), real());
    shell::ok(&format!("rsync -aHAX {source}/ {at}/copy/"));
    let said = shell::ok(&format!("rsync -aHAXi --delete {source}/ {at}/copy/"));
    assert_eq!(said, "", "the second pass finds all as it should be");
    let said = shell::ok(&format!("rsync -aHAXic --delete {source}/ {at}/copy/"));
    assert_eq!(said, "", "contents are equal too");
    cluster.end();
}

#[test]
fn a_save_by_rename_is_seen_whole_or_not_at_all() {
    let cluster = Cluster::start();
    let path = cluster.path().join("text");
    let version = |number: usize| format!("version {number}\n").repeat(500 + number % 50);
    let save = |number: usize| {
        let temporary = path.with_extension("new");
        let mut file = File::create(&temporary).expect("a new file");
        file.write_all(version(number).as_bytes())
            .expect("is written");
        file.sync_all().expect("is synced");
        drop(file);
        fs::rename(&temporary, &path).expect("takes the place of the old one");
    };
    save(0);
    thread::scope(|scope| {
        let saver = scope.spawn(|| (1..150).for_each(save));
        while !saver.is_finished() {
            let text = fs::read_to_string(&path).expect("is always there");
            let number = text.lines().next().and_then(|line| line.split(' ').nth(1));
            let number = number
                .and_then(|number| number.parse().ok())
                .expect("begins with its number");
            assert_eq!(text, version(number), "whole");
        }
    });
    shell::ok(&format!(
        "cd {}; vi=$(command -v vim || command -v vi)
         printf 'one\\ntwo\\n' > note; chmod 640 note; TERM=dumb $vi -u NONE -es -c '1s/one/three/' -c wq note
         grep -q three note; [ $(stat -c %a note) = 640 ]; ls -A | {{ ! grep -q '.swp'; }}",
        cluster.path().display()
    ));
    cluster.end();
}

#[test]
fn a_close_is_seen_by_the_next_open_on_another_mount() {
    let mut cluster = Cluster::start();
    cluster.add_mount();
    let [here, there] = cluster.paths();
    for round in 0..60_u32 {
        let text = format!("{round:08}").repeat(1 + usize::try_from(round).expect("small") * 300);
        let (write, read) = if round % 2 == 0 {
            (&here, &there)
        } else {
            (&there, &here)
        };
        fs::write(write.join("f"), &text).expect("is written");
        if round == 0 {
            wait::until(
                std::time::Duration::from_millis(1500),
                "the name on the other mount",
                || read.join("f").exists(),
            );
        }
        let found = fs::read_to_string(read.join("f")).expect("is read");
        assert!(
            found == text,
            "round {round}: {} of {} bytes",
            found.len(),
            text.len()
        );
        let size = fs::metadata(read.join("f")).expect("is there").len();
        assert_eq!(size, text.len() as u64, "round {round}");
    }
    cluster.end();
}

#[test]
fn fio_verifies_its_writes() {
    let mut cluster = Cluster::start();
    let at = cluster.path().display().to_string();
    let size = if long() { "512m" } else { "6m" };
    let common = format!(
        "--directory={at} --size={size} --verify=crc32c --verify_fatal=1 --do_verify=1 \
         --group_reporting --minimal --randseed=7 --verify_backlog=64"
    );
    for job in [
        "--name=randrw --rw=randrw --bs=4k --ioengine=psync --fsync=256",
        "--name=mmap --rw=randwrite --bs=4k --ioengine=mmap",
        "--name=direct --rw=randwrite --bs=16k --ioengine=libaio --direct=1 --iodepth=16",
        "--name=seq --rw=write --bs=1m --ioengine=psync --end_fsync=1",
    ] {
        let ended = shell::run(&format!("cd {at}; fio {common} {job}"));
        assert!(ended.status.success(), "fio {job}: {}", ended.output);
    }
    cluster.mounts[0].restart();
    shell::ok(&format!(
        "cd {at}; fio {common} --name=seq --rw=write --bs=1m --ioengine=psync --verify_only=1"
    ));
    cluster.end();
}

/// Databases issue many direct writes concurrently. The kernel invalidates the pages before each
/// write, and a concurrent read can cache the old bytes again.
#[test]
fn buffered_reads_see_direct_writes() {
    const BYTES: usize = 256 << 10;
    let cluster = Cluster::start();
    let path = cluster.path().join("file");
    fs::write(&path, vec![0; BYTES]).expect("is written");
    let file = File::open(&path).expect("opens");
    let over = AtomicBool::new(false);
    let mut old = Vec::new();
    thread::scope(|scope| {
        let _ends = wait::Ends(&over);
        scope.spawn(|| {
            let mut page = [0; 4096];
            while !over.load(Ordering::Relaxed) {
                for at in (0..BYTES as u64).step_by(page.len()) {
                    file.read_exact_at(&mut page, at).expect("is read");
                }
            }
        });
        for round in 1..=if long() { 100 } else { 4 } {
            let fio = shell::run(&format!(
                "fio --name=direct --filename={} --rw=randwrite --bs=4k --size={BYTES} --ioengine=libaio \
                 --direct=1 --iodepth=16 --buffer_pattern={round} --allow_file_create=0",
                path.display()
            ));
            let mut found = vec![0; BYTES];
            file.read_exact_at(&mut found, 0).expect("is read");
            let wrong = found.iter().filter(|byte| i32::from(**byte) != round);
            old.push((fio.status.success(), wrong.count()));
        }
    });
    assert!(
        old.iter().all(|one| *one == (true, 0)),
        "old bytes: {old:?}"
    );
    cluster.end();
}

#[test]
fn hard_links_and_unlinked_files_behave() {
    let cluster = Cluster::with_mounts(2);
    let at = cluster.path();
    fs::write(at.join("a"), vec![1; 100_000]).expect("is written");
    fs::hard_link(at.join("a"), at.join("b")).expect("is linked");
    let count = |name: &str| fs::metadata(at.join(name)).expect("is there").nlink();
    assert_eq!(count("b"), 2);
    let open = OpenOptions::new().read(true).write(true).open(at.join("a"));
    let open = open.expect("opens");
    fs::remove_file(at.join("a")).expect("is removed");
    fs::remove_file(cluster.mounts[1].path().join("b")).expect("is removed elsewhere");
    assert_eq!(open.metadata().expect("is open").nlink(), 0);
    kernel::evict(&open).expect("is evicted");
    let bytes = std::io::read_to_string(&open).expect("an open file stays readable");
    assert_eq!(bytes.len(), 100_000);
    // An unlinked file still accepts writes.
    let more = vec![2; 3 << 20];
    open.write_all_at(&more, 100_000).expect("is written");
    open.sync_all().expect("is synced");
    kernel::evict(&open).expect("is evicted");
    let mut back = vec![0; more.len()];
    open.read_exact_at(&mut back, 100_000).expect("is read");
    assert!(back == more);
    cluster.end();
}

/// Unlike `for f in *`, programs create and rename entries while they list a directory. That
/// listing must not return the new entries.
#[test]
fn a_listing_terminates_while_its_entries_are_renamed() {
    const FILES: usize = 700;
    let cluster = Cluster::start();
    let at = cluster.path().join("d");
    fs::create_dir(&at).expect("is made");
    for n in 0..FILES {
        File::create(at.join(n.to_string())).expect("is made");
    }
    let mut renamed = 0;
    for entry in fs::read_dir(&at).expect("is listed") {
        let from = entry.expect("an entry").path();
        fs::rename(&from, from.with_extension("bak")).expect("is renamed");
        File::create(from.with_extension("new")).expect("is made");
        renamed += 1;
        assert!(renamed <= FILES, "{} comes again", from.display());
    }
    assert_eq!(renamed, FILES);
    let names = fs::read_dir(&at).expect("is listed").count();
    assert_eq!(names, 2 * FILES, "a new listing has all entries");
    cluster.end();
}

mod as_root {
    use super::*;

    #[test]
    fn real_trees_are_copied_whole() {
        let mut cluster = Cluster::start();
        let at = cluster.path().to_path_buf();
        let sources = if long() {
            vec!["/usr/include", "/usr/lib/python3"]
        } else {
            vec![real()]
        };
        for (number, source) in sources.into_iter().enumerate() {
            let copy = at.join(format!("copy-{number}"));
            shell::ok(&format!("cp -a {source} {}", copy.display()));
            assert_eq!(
                tree::differences(Path::new(source), &copy),
                Vec::<String>::new()
            );
            cluster.mounts[0].restart();
            shell::ok(&format!(
                "diff -r --no-dereference {source} {}",
                copy.display()
            ));
        }
        cluster.end();
    }

    #[test]
    fn an_unpacked_tree_matches_its_tar_archive() {
        let cluster = Cluster::start();
        let at = cluster.path().display();
        let archive = cluster.folder().join("tree.tar");
        shell::ok(&format!(
            "tar --format=posix -cf {} -C {} .",
            archive.display(),
            real()
        ));
        let archive = archive.display();
        shell::ok(&format!(
            "mkdir {at}/x; tar xf {archive} -C {at}/x; tar df {archive} -C {at}/x"
        ));
        cluster.end();
    }
}
