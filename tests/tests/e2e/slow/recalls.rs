//! Tests recalls of a mount whose reads or flushes take long.

use dfs_tests::{
    cluster::{Cluster, Shape},
    logs, pattern,
    wait::{self, PATIENCE},
};
use std::{
    fs::{self, File},
    io::Write,
    os::unix::fs::FileExt,
    thread,
};

fn start() -> Cluster {
    Cluster::of(Shape {
        mounts: 2,
        hosts: true,
        ..Shape::default()
    })
}

fn read(file: &File, at: u64) -> [u8; 3] {
    let mut bytes = [0; 3];
    file.read_exact_at(&mut bytes, at).expect("is read");
    bytes
}

mod waiting_as_root {
    use super::*;

    #[test]
    fn a_read_that_waits_for_minions_delays_no_writer_and_leaves_no_stale_page() {
        const END: u64 = 8 << 20;
        let mut cluster = start();
        cluster.announce(logs::MINION_DOWN);
        let [far, near] = cluster.paths().map(|path| path.join("file"));
        pattern::write(&near, 1, END + 3).expect("is written");
        let writer = File::options().write(true).open(&near).expect("opens");
        let reader = File::open(&far).expect("opens");
        read(&reader, END);
        let minions = ["minion-1", "minion-2", "minion-3"].map(|name| cluster.host(name));
        let host = cluster.host("mount-1");
        minions.iter().for_each(|minion| host.lose(minion));
        thread::scope(|scope| {
            let (sender, receiver) = std::sync::mpsc::sync_channel(1);
            let reader = &reader;
            let waiting = scope.spawn(move || {
                let own = fs::read_link("/proc/thread-self").expect("is there");
                sender.send(own).expect("is awaited");
                read(reader, 0)
            });
            let own = receiver.recv().expect("is sent");
            wait::until(PATIENCE, "the read locks its pages", || {
                dfs_host::procfs::state(own.display()) == Some('D')
            });
            writer.write_all_at(b"new", 0).expect("is written");
            // A hole needs no minion.
            writer.set_len(END).expect("shrinks");
            writer.set_len(END + 3).expect("grows");
            writer.sync_all().expect("is synced");
            let (end, has_waited) = (read(reader, END), !waiting.is_finished());
            minions.iter().for_each(|minion| host.find(minion));
            waiting.join().expect("ends");
            assert_eq!((end, has_waited), ([0; 3], true));
        });
        assert_eq!(&read(&reader, 0), b"new");
        drop((reader, writer));
        cluster.end();
    }

    /// The single append takes longer than the 10 s for which a recall waits without progress.
    #[test]
    fn a_recall_waits_for_an_append_whose_bytes_move() {
        let cluster = start();
        let [far, near] = cluster.paths();
        // The mount sizes its buffer by the rate of this upload.
        pattern::write(&far.join("first"), 1, 16 << 20).expect("is written");
        let mut file = File::create(far.join("file")).expect("is made");
        file.sync_all().expect("is synced");
        cluster.host("mount-1").narrow(1);
        let data = pattern::bytes(2, 1_600_000);
        file.write_all(&data).expect("is written");
        assert!(fs::read(near.join("file")).expect("is read") == data);
        cluster.host("mount-1").widen();
        drop(file);
        cluster.end();
    }
}
