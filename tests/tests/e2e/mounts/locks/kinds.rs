//! The kinds of lock (flock, POSIX, OFD, SQLite's WAL index): their lifetimes and their conflicts.

use super::*;

fn try_ofd(file: &File, kind: i32) -> io::Result<Flock> {
    kernel::fcntl_lock(file, libc::F_OFD_SETLK, (kind, 0, 0, 0))
}

#[test]
fn a_lock_is_free_when_the_last_close_has_returned() {
    let cluster = cluster(2);
    let paths = paths(&cluster, "closed");
    for round in 0..240 {
        let holder = match round / 2 % 2 {
            0 => open(&paths[0]),
            _ => File::open(&paths[0]).expect("opens"),
        };
        let next = open(&paths[round % 2]);
        holder.try_lock().expect("closed in the previous round");
        try_ofd(&holder, SHARED).expect("closed in the previous round");
        drop(holder.try_clone().expect("duplicates"));
        assert!(next.try_lock().is_err(), "one descriptor is still open");
        drop(holder);
        match round % 3 {
            0 => next.try_lock().expect("flock is free"),
            1 => assert!(try_ofd(&next, EXCLUSIVE).is_ok(), "round {round}"),
            _ => {
                let found = kernel::fcntl_lock(&next, libc::F_GETLK, (EXCLUSIVE, 0, 0, 0));
                assert_eq!(found.expect("answers").0, UNLOCKED, "round {round}");
            }
        }
    }
    cluster.end();
}

#[test]
fn flock_and_fcntl_locks_are_independent() {
    let cluster = cluster(2);
    let paths = paths(&cluster, "both");
    for path in &paths {
        let (ours, theirs) = (open(&paths[0]), open(path));
        ours.lock().expect("free");
        set(&theirs, EXCLUSIVE, 0, 0).expect("flock does not conflict");
        set(&theirs, UNLOCKED, 0, 0).expect("held");
        // The kernel gives the flock and OFD locks of one handle the same owner.
        try_ofd(&ours, EXCLUSIVE).expect("free");
        try_ofd(&ours, UNLOCKED).expect("held");
        assert!(theirs.try_lock().is_err());
        try_ofd(&ours, EXCLUSIVE).expect("free");
        ours.unlock().expect("held");
        theirs.try_lock().expect("fcntl does not conflict");
        assert!(is_refused(try_ofd(&theirs, SHARED)));
    }
    cluster.end();
}

#[test]
fn two_flock_upgrades_do_not_deadlock() {
    let cluster = cluster(2);
    let paths = paths(&cluster, "upgrade");
    let files = [open(&paths[0]), open(&paths[1])];
    for file in &files {
        file.lock_shared().expect("shared");
    }
    std::thread::scope(|scope| {
        for file in files {
            scope.spawn(move || file.lock().expect("granted in turn"));
        }
    });
    cluster.end();
}

#[test]
fn a_wal_database_is_open_on_one_mount_at_a_time() {
    let mut cluster = cluster(2);
    cluster.announce(&["another mount has it open in WAL mode"]);
    let bases = [0, 1].map(|n| cluster.mounts[n].path().join("a.db"));
    let (ours, theirs) = (bases[0].display(), bases[1].display());
    let said = shell::run(&format!(
        r#"sqlite3 {ours} 'pragma journal_mode=wal; create table t(x); insert into t values(1)' \
            '.system sqlite3 {theirs} "insert into t select 2"' \
            '.system sqlite3 {ours} "insert into t select 3"'"#
    ));
    said.assert_says("locking protocol");
    let rows = format!("sqlite3 {theirs} 'insert into t values(4); select x from t'");
    assert_eq!(shell::ok(&rows), "1\n3\n4\n");
    // The lock itself is refused too, but only on a WAL index.
    for (name, refusal) in [("b-shm", Some(libc::EAGAIN)), ("b", None)] {
        let paths = paths(&cluster, name);
        let (ours, theirs) = (open(&paths[0]), open(&paths[1]));
        set(&ours, SHARED, 128, 1).expect("free");
        let error = set(&theirs, SHARED, 128, 1).err();
        assert_eq!(error.and_then(|error| error.raw_os_error()), refusal);
    }
    cluster.end();
}
