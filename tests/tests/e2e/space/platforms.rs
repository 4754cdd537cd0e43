//! Tests the space of other file systems than ext4. `scripts/torture platforms` repeats the long
//! forms on each of them.

use dfs_host::disk::RealDisk;
use dfs_tests::{
    cluster::{Cluster, Shape},
    kernel, logs, pattern, shell,
    space::{Folder, SmallDisk},
    wait,
};
use std::{
    fs::{self, File},
    os::unix::fs::MetadataExt,
    path::Path,
    time::Duration,
};

const MIB: u64 = 1 << 20;

/// Takes the last block of a disk, as a growing log of another program does.
fn exhaust(hog: &File) {
    for bits in (12..28).rev() {
        while kernel::fallocate(hog, 0, hog.metadata().expect("is open").len(), 1 << bits).is_ok() {
        }
    }
}

fn synced(folder: &Path) {
    shell::ok(&format!("sync -f {folder:?}"));
}

mod as_root {
    use super::*;

    #[test]
    fn btrfs_frees_holes_overwrites_when_full_and_is_one_volume_of_a_known_class() {
        let folder = Folder::new();
        let small = SmallDisk::of("btrfs", &folder.path().join("disk"), 64);
        let at = small.path();
        let disk = RealDisk::open(at).unwrap();
        shell::ok(&format!(
            "PATH=$PATH:/sbin:/usr/sbin btrfs subvolume create {at:?}/sub"
        ));
        assert_eq!(
            RealDisk::open(&at.join("sub")).unwrap().volume(),
            disk.volume()
        );
        let flag = shell::ok(&format!("lsblk -dno ROTA $(findmnt -no SOURCE {at:?})"));
        assert_eq!(disk.is_rotational(), flag.trim() == "1");

        let block = disk.create("block").unwrap();
        block.reserve(0, 8 * MIB).unwrap();
        block.write_at(&[&vec![7; 8 << 20]], 0).unwrap();
        synced(at);
        let before = disk.space().unwrap().free;
        block.punch(MIB, 4 * MIB).unwrap();
        synced(at);
        assert!(disk.space().unwrap().free >= before + 3 * MIB);

        assert!(disk.overwrite_in_place("") && !disk.overwrite_in_place("block"));
        let (log, bytes) = (disk.create("log").unwrap(), vec![7; 4 << 20]);
        log.write_at(&[&bytes], 0).unwrap();
        synced(at);
        exhaust(&File::create(at.join("hog")).unwrap());
        log.write_at(&[&bytes], 0).unwrap();
        log.sync().unwrap();
    }

    #[test]
    #[ignore = "belongs to the long form"]
    fn daemons_restart_and_remove_files_without_a_free_block() {
        let mut cluster = Cluster::of(Shape {
            minions: 1,
            master: vec!["--reserve=32MiB".into()],
            minion: vec!["--reserve=16MiB".into()],
            master_disk: Some(160),
            minion_disk: Some(200),
            ..Shape::default()
        });
        let notes = ["No space left", "no space for", "the disk is full"];
        cluster.announce(
            &[
                logs::DISK_FULL,
                logs::MASTER_DOWN,
                logs::MINION_DOWN,
                &notes,
            ]
            .concat(),
        );
        let (at, reserve) = (
            cluster.path().to_path_buf(),
            cluster.master_data().join("reserve"),
        );
        // Without a reserve, old versions would need `dfs forget` after each removal.
        shell::ok(&cluster.dfs("snapshot keep none"));
        pattern::write(&at.join("kept"), 1, MIB).unwrap();
        shell::ok(&format!("cd {at:?} && touch 0 1 2 && sync kept ."));
        let hogs =
            [0, 1].map(|n: usize| File::create(cluster.disks()[n].path().join("hog")).unwrap());
        wait::until(Duration::from_secs(60), "the end of the reserve", || {
            exhaust(&hogs[0]);
            fs::metadata(&reserve).unwrap().len() == 0
        });
        for round in 0..3 {
            cluster.master.kill();
            cluster.minions[0].kill();
            hogs.iter().for_each(exhaust);
            cluster.master.start();
            cluster.minions[0].start();
            shell::ok(&format!("cd {at:?} && rm {round} && sync ."));
            cluster.mounts[0].restart();
            pattern::verify_uncached(&at.join("kept"), 1, MIB).unwrap();
        }
        // A clean stop writes a checkpoint.
        hogs[0].set_len(0).unwrap();
        cluster.end();
    }

    #[test]
    fn the_reserve_holds_space_without_fallocate() {
        let folder = Folder::new();
        let small = SmallDisk::of("ext3", &folder.path().join("disk"), 64);
        let mut cluster = Cluster::of(Shape {
            minions: 1,
            mounts: 0,
            master: vec!["--reserve=4MiB".into()],
            ..Shape::default()
        });
        cluster.announce(logs::MASTER_DOWN);
        cluster.master.kill();
        let [sparse, reserve] = [small.path(), &cluster.master_data()].map(|at| at.join("reserve"));
        shell::ok(&format!(
            "truncate -s 4M {sparse:?} && ln -sf {sparse:?} {reserve:?}"
        ));
        cluster.start_master();
        wait::until(Duration::from_secs(60), "the reserve's blocks", || {
            fs::metadata(&sparse).unwrap().blocks() * 512 >= 4 * MIB
        });
        cluster.end();
    }
}
