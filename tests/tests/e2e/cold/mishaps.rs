//! Tests conversions and stripes beside crashes, rot and restored masters.

mod waiting {
    use super::super::*;
    use dfs_proto::{
        block_file::{HEADER_BYTES, PIECE_HEADER_BYTES, PieceHeader},
        checksum::Crc32c,
        id::BlockId,
    };
    use std::os::unix::fs::FileExt;

    #[test]
    fn rot_in_all_shards_at_different_offsets_is_read_around_and_repaired() {
        let mut cluster = coded(6, 6);
        cluster.announce(logs::DAMAGE);
        let mut intact = Vec::new();
        for minion in 0..6 {
            let path = files(&cluster, minion, true).into_iter().min().unwrap();
            let (at, bytes) = (1000 + minion * 70_000, fs::read(&path).unwrap());
            fs::OpenOptions::new()
                .write(true)
                .open(&path)
                .unwrap()
                .write_all_at(&[!bytes[at]], at as u64)
                .unwrap();
            intact.push((path, at, bytes[at]));
        }
        verify(&mut cluster);
        shell::run(&cluster.dfs("check --hurry"));
        // The master learns of the damage only with the next heartbeats, so its count proves nothing yet.
        wait::until(SETTLED, "the repair", || {
            intact.iter().all(|(path, at, byte)| {
                let name = path.file_name().unwrap();
                let on = |minion| fs::read(cluster.minion_data(minion).join("blocks").join(name));
                (0..6)
                    .flat_map(on)
                    .any(|bytes| bytes.get(*at) == Some(byte))
            })
        });
        until_files(&cluster, 0..6, (0, 6));
        until_healthy(&cluster);
    }

    /// Two copies get other bytes with valid checksums, as from faulty memory. No two minions then agree.
    #[test]
    fn a_stripe_that_differs_from_a_copy_raises_an_alarm_and_replaces_nothing() {
        let mut cluster = cluster(4);
        cluster.announce(&["a stripe differs"]);
        write(&mut cluster);
        until_files(&cluster, 0..4, (3, 0));
        let copies = Vec::from_iter((0..4).flat_map(|minion| files(&cluster, minion, false)));
        let name = copies
            .iter()
            .filter_map(|path| path.file_name())
            .min()
            .unwrap();
        let block = BlockId(u64::from_str_radix(name.to_str().unwrap(), 16).unwrap());
        for (path, change) in copies
            .iter()
            .filter(|path| path.ends_with(name))
            .zip([1, 2])
        {
            let bytes = fs::read(path).unwrap().split_off(HEADER_BYTES);
            let mut header = PieceHeader::decode(block, &bytes).unwrap();
            let mut payload = bytes[PIECE_HEADER_BYTES..][..header.piece.len as usize].to_vec();
            payload[0] ^= change;
            header.piece.crc = Crc32c::of(&payload);
            let file = fs::OpenOptions::new().write(true).open(path).unwrap();
            file.write_all_at(
                &[&header.encode(block)[..], &payload].concat(),
                HEADER_BYTES as u64,
            )
            .unwrap();
        }
        dfs(&cluster, "cold after 0s");
        wait::until(SETTLED, "the alarm", || {
            dfs(&cluster, "status").contains("has encoded differs from the data of minion")
        });
        dfs(&cluster, "cold after never");
        dfs(&cluster, "cold show --wait");
        assert!(
            copies
                .iter()
                .filter(|path| path.ends_with(name))
                .all(|path| path.exists())
        );
        assert!(dfs(&cluster, "locate /file").contains("sealed"));
    }

    /// Replaces the master by a backup. The mount stays down.
    fn restore(cluster: &mut Cluster, backup: &std::path::Path) {
        cluster.mounts[0].leave();
        cluster.master.kill();
        cluster.minions.iter_mut().for_each(|minion| minion.kill());
        (0..6).for_each(|minion| {
            drop(fs::remove_dir_all(
                cluster.minion_data(minion).join("keepsake"),
            ))
        });
        fs::remove_dir_all(cluster.master_data()).expect("is removed");
        shell::ok(&format!(
            "{:?} restore {backup:?} --data {:?}",
            dfs_tests::process::binary("dfs"),
            cluster.master_data()
        ));
        cluster
            .master
            .arguments()
            .push("--spare-unknown-for=1s".into());
        cluster.start_master();
        (0..6).for_each(|minion| cluster.start_minion(minion));
    }

    #[test]
    fn a_master_from_before_the_decoding_adopts_the_copies() {
        let mut cluster = coded(6, 6);
        let backup = cluster.folder().join("backup");
        dfs(&cluster, &format!("backup {backup:?}"));
        dfs(&cluster, "policy set / --cold never");
        until_files(&cluster, 0..6, (3, 0));
        restore(&mut cluster, &backup);
        cluster.mounts[0].start();
        until_healthy(&cluster);
        verify(&mut cluster);
    }

    #[test]
    fn a_master_from_before_the_coding_adopts_the_stripe() {
        let mut cluster = cluster(6);
        write(&mut cluster);
        let backup = cluster.folder().join("backup");
        dfs(&cluster, &format!("backup {backup:?}"));
        dfs(&cluster, "cold after 0s");
        until_files(&cluster, 0..6, (0, 6));
        restore(&mut cluster, &backup);
        wait::until(SETTLED, "the adoption", || {
            dfs(&cluster, "locate /file").contains("coded 4+2")
        });
        cluster.mounts[0].start();
        dfs(&cluster, "cold show --wait");
        until_healthy(&cluster);
        until_files(&cluster, 0..6, (0, 6));
        verify(&mut cluster);
    }

    /// The master's debug log names each stage as it begins.
    #[test]
    fn a_crash_at_each_stage_loses_no_byte_and_leaks_no_space() {
        let shape = Shape {
            minions: 6,
            snapshots: false,
            master: vec!["--log=info,dfs_master::repair::cold=debug".into()],
            ..Shape::default()
        };
        let mut cluster = cluster_of(shape);
        write(&mut cluster);
        let log = cluster.master.log().to_owned();
        let seen = |stage: &str| fs::read_to_string(&log).unwrap().matches(stage).count();
        // The master alone, all minions, or one minion and then the master.
        let victims: &[&[usize]] = if long() {
            &[
                &[6],
                &[0, 1, 2, 3, 4, 5],
                &[0],
                &[1, 6],
                &[2],
                &[3],
                &[4],
                &[5],
            ]
        } else {
            &[&[0, 1, 2, 3, 4, 5, 6]]
        };
        for victims in victims {
            for stage in [
                "Encoding",
                "Placing",
                "Verifying",
                "conversion ended",
                "Release",
            ] {
                let before = seen(stage);
                dfs(&cluster, "policy set / --cold now");
                wait::until(SETTLED, stage, || seen(stage) > before);
                for victim in *victims {
                    cluster
                        .minions
                        .get_mut(*victim)
                        .unwrap_or(&mut cluster.master)
                        .kill();
                }
                for victim in victims.iter().rev() {
                    if *victim == 6 {
                        cluster.start_master()
                    } else {
                        cluster.start_minion(*victim)
                    }
                }
                dfs(&cluster, "policy set / --cold never");
                verify(&mut cluster);
                dfs(&cluster, "cold show --wait");
                until_files(&cluster, 0..6, (3, 0));
            }
        }
        until_healthy(&cluster);
    }
}
