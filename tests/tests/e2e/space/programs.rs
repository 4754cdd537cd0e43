//! Everyday programs on a full cluster and below a full quota: they fail visibly or lose nothing.

use dfs_tests::{
    cluster::{Cluster, Shape},
    kernel, logs, long, pattern,
    process::binary,
    shell,
    space::Folder,
};
use std::{
    fs::{self, File},
    io::Write,
    path::Path,
    thread,
};

const MIB: u64 = 1 << 20;

/// Each of these writes at least 4 MB to `$O`. Those that move the file `in` must leave it in place.
const WRITERS: &[&str] = &[
    "echo \"$(cat in)\" > $O",
    "printf %s \"$(cat in)\" >> $O",
    "sh -c 'echo \"$(cat in)\"' > $O",
    "cat in > $O",
    "cp in $O",
    "install in $O",
    "dd if=in of=$O bs=64k",
    "tee $O < in > /dev/null",
    "head -n -1 in > $O",
    "tail -n +2 in > $O",
    "tac in > $O",
    "sort in -o $O",
    "uniq in $O",
    "shuf in -o $O",
    "cut -c1- in > $O",
    "tr a b < in > $O",
    "nl in > $O",
    "fold in > $O",
    "base64 in > $O",
    "od in > $O",
    "seq 2000000 > $O",
    "sed s/a/b/ in > $O",
    "awk '{print}' in > $O",
    "grep . in > $O",
    "perl -pe 1 in > $O",
    "python3 -c 'print(open(\"in\").read())' > $O",
    "iconv -t utf-16 in -o $O",
    "gzip -1c in > $O",
    "tar -c in > $O",
    "tar -cf $O in",
    "ar rc $O in",
    "objcopy -I binary -O binary in $O",
    "ld -r -b binary in -o $O",
    "git stripspace < in > $O",
    "rsync in $O",
    "xfs_io -fc 'pwrite 0 8m' $O",
    "sqlite3 $O 'create table t as select randomblob(8000000)'",
    "mv in $O",
    "tar --remove-files -cf $O in",
    "rsync --remove-source-files in $O",
];

/// Each of these turns `$O`, a copy of `old`, into a copy of `new`, and must succeed.
const IN_PLACE: &[&str] = &[
    "echo \"$(cat new)\" > $O",
    "cat new > $O",
    "cp new $O",
    "tee $O < new > /dev/null",
    "dd if=new of=$O bs=4k conv=notrunc",
    "rsync -I --inplace new $O",
    "truncate -s 0 $O && cat new >> $O",
    "python3 -c 'import sys; open(sys.argv[1], \"w\").write(open(\"new\").read())' $O",
];

/// These may need space for a second copy, so they may fail and leave the old content.
const WITH_A_COPY: &[&str] = &[
    "sed -i s/a/b/g $O",
    "perl -pi -e s/a/b/g $O",
    "rsync -I new $O",
    "$(command -v vim || command -v vi) -u NONE -es -c %s/a/b/g -c w -c q! $O",
];

/// Writes from all mounts at once until `write` fails. Every accepted byte must then be stored.
fn fill(cluster: &Cluster, errno: i32) -> u64 {
    let write = |path: &Path| {
        let mut file = File::create(path).expect("is created");
        let mut accepted = 0;
        for len in [256 << 10, 4096, 64, 1] {
            let error = loop {
                match file.write(&vec![7; len]) {
                    Ok(n) => accepted += n as u64,
                    Err(error) => break error,
                }
            };
            assert_eq!(error.raw_os_error(), Some(errno), "{error}");
        }
        file.sync_all().expect("accepted bytes fit");
        kernel::close(file).expect("accepted bytes fit");
        assert_eq!(fs::metadata(path).expect("exists").len(), accepted);
        accepted
    };
    thread::scope(|scope| {
        let paths = cluster
            .mounts
            .iter()
            .enumerate()
            .map(|(n, mount)| mount.path().join(format!("d/fill-{n}")));
        let writers: Vec<_> = paths
            .map(|path| scope.spawn(move || write(&path)))
            .collect();
        writers
            .into_iter()
            .map(|writer| writer.join().expect("ends"))
            .sum()
    })
}

/// Creates the programs' local input, and the 100 KB file `d/text` on the cluster.
fn prepare(cluster: &Cluster) -> Folder {
    let local = Folder::new();
    shell::ok(&format!(
        "cd {}; head -c 6000000 /dev/urandom | base64 > in; head -n 1300 in > old; tr a b < old > new; mkdir {d}; cp old {d}/text",
        local.path().display(),
        d = cluster.path().join("d").display()
    ));
    local
}

/// The short form runs every third of the [`WRITERS`], from the `first`.
fn run_programs(cluster: &Cluster, local: &Path, first: usize) {
    let run = |script: &str, to: &Path| {
        shell::run(&format!(
            "cd {}; PATH=$PATH:/usr/sbin O={}; {script}",
            local.display(),
            to.display()
        ))
    };
    let text = cluster.path().join("d/text");
    let [old, new] = ["old", "new"].map(|name| fs::read(local.join(name)).expect("is read"));
    for script in IN_PLACE.iter().chain(WITH_A_COPY) {
        let ended = run(script, &text);
        let found = fs::read(cluster.mounts[1].path().join("d/text")).expect("is read");
        let kept = found == old && WITH_A_COPY.contains(script) && !ended.status.success();
        assert!(
            found == new || kept,
            "{script} left {} bytes: {}",
            found.len(),
            ended.output
        );
        fs::write(&text, &old).expect("a rewrite fits");
    }
    let writers = WRITERS.iter().enumerate();
    for (number, script) in writers.filter(|(number, _)| long() || number % 3 == first) {
        let ended = run(script, &cluster.path().join(format!("d/{number}")));
        assert!(
            !matches!(ended.status.code(), Some(0 | 127)),
            "{script}: {}",
            ended.output
        );
        assert!(local.join("in").exists(), "{script} deleted the original");
    }
}

#[test]
fn programs_lose_nothing_below_a_full_quota() {
    let cluster = Cluster::of(Shape {
        minions: 1,
        copies: 1,
        mounts: 2,
        ..Shape::default()
    });
    let local = prepare(&cluster);
    let directory = cluster.path().join("d");
    shell::ok(&format!(
        "{} quota set {} --bytes 20MiB",
        binary("dfs").display(),
        directory.display()
    ));
    let before = fs::metadata(directory.join("text")).expect("exists").len();
    assert_eq!(before + fill(&cluster, libc::EDQUOT), 20 * MIB);
    run_programs(&cluster, local.path(), 0);
    cluster.end();
}

mod as_root {
    use super::*;

    #[test]
    fn programs_lose_nothing_on_a_full_cluster() {
        let mut cluster = Cluster::of(Shape {
            mounts: 2,
            master: vec!["--reserve=64MiB".into()],
            shared_disk: Some(450),
            ..Shape::default()
        });
        cluster.announce(logs::DISK_FULL);
        let promised = kernel::statfs(cluster.path()).expect("answers").0;
        let local = prepare(&cluster);
        let large = cluster.path().join("large");
        pattern::write(&large, 1, 30 * MIB).expect("fits");
        let stored = fill(&cluster, libc::ENOSPC) + 30 * MIB;
        assert!(
            stored.abs_diff(promised) < promised / 5,
            "df promised {promised} bytes, {stored} fit"
        );
        assert_eq!(kernel::statfs(cluster.path()).expect("answers").0, 0);
        run_programs(&cluster, local.path(), 1);
        // Larger than the headroom: the writer waits for the truncated bytes to be collected.
        pattern::write(&large, 2, 30 * MIB).expect("a rewrite fits");
        pattern::verify(&cluster.mounts[1].path().join("large"), 2, 30 * MIB).expect("reads back");
        fs::create_dir(cluster.path().join("e")).expect("the master on the same disk is writable");
        cluster.end();
    }
}
