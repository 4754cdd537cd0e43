//! Tests `dfs_client::FileSystem`, with `std::fs` on a local folder as its oracle.

#[path = "../../../../dfs-client/examples/by_path.rs"]
#[expect(dead_code, reason = "the test replaces the example's `main`")]
mod by_path;

use dfs_client::{Content, FileSystem, Mode, Options};
use dfs_tests::cluster::Cluster;
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use std::{
    fs::{self, Permissions},
    io::{ErrorKind, Read, Result, Seek, SeekFrom, Write},
    os::unix::fs::{PermissionsExt, symlink},
    path::Path,
};

fn connect(cluster: &Cluster) -> FileSystem {
    let mut options = Options::default();
    options.master = Some(cluster.address().into());
    FileSystem::connect_with(&options).expect("connects")
}

fn edit(mut file: impl Write + Seek) -> Result<String> {
    file.write_all(b"0123456789")?;
    file.seek(SeekFrom::End(-3))?;
    file.write_all(b"end").map(|()| String::new())
}

/// Makes call number `call` of `$fs`, which is a `FileSystem` or `std::fs`.
macro_rules! call {
    ($call:expr, $path:expr, $other:expr, $create:expr, $append:expr, $($fs:tt)+) => {{
        let done = |()| String::new();
        let result = match $call {
            0 => $($fs)+create_dir($path).map(done),
            1 => $($fs)+create_dir_all($path).map(done),
            2 => $($fs)+write($path, "written").map(done),
            3 => $create.and_then(edit),
            4 => $append.and_then(edit),
            5 => $($fs)+read($path).map(|bytes| format!("{bytes:?}")),
            6 => $($fs)+metadata($path).map(|found| format!("{:?}", found.is_file().then(|| found.len()))),
            7 => $($fs)+symlink_metadata($path).map(|found| found.is_symlink().to_string()),
            8 => $($fs)+read_dir($path).map(|entries| entries.into_iter().count().to_string()),
            9 => $($fs)+rename($path, $other).map(done),
            10 => $($fs)+remove_file($path).map(done),
            11 => $($fs)+remove_dir($path).map(done),
            12 => $($fs)+hard_link($path, $other).map(done),
            13 => $($fs)+read_link($path).map(|target| target.display().to_string()),
            14 => $($fs)+set_permissions($path, Permissions::from_mode(0o750)).map(done),
            _ => $($fs)+metadata($path).map(|found| (found.permissions().mode() & 0o777 == 0o750).to_string()),
        };
        result.map_err(|error| error.kind())
    }};
}

#[test]
fn random_calls_end_as_those_of_std() {
    let (cluster, local) = (Cluster::start(), tempfile::tempdir().expect("a folder"));
    let (dfs, mut rng) = (connect(&cluster), SmallRng::seed_from_u64(1));
    for round in 0..20 {
        let (top, own) = (
            Path::new("/").join(round.to_string()),
            local.path().join(round.to_string()),
        );
        for folder in [&own, &cluster.path().join(round.to_string())] {
            fs::create_dir(folder)
                .and_then(|()| symlink("a", folder.join("link")))
                .expect("is made");
        }
        for _ in 0..80 {
            let mut path = || {
                let names =
                    (0..rng.random_range(1..3)).map(|_| ["a", "b", "link"][rng.random_range(0..3)]);
                Vec::from_iter(names).join("/")
            };
            let (path, other, call) = (path(), path(), rng.random_range(0..16));
            let (here, there) = (&own.join(&path), &top.join(&path));
            let append = || fs::File::options().append(true).create(true).open(here);
            let expected =
                call!(call, here, own.join(&other), fs::File::create(here), append(), fs::);
            let found = call!(call, there, top.join(&other), dfs.create(there), dfs.open_with(there, Mode::Append), dfs.);
            // With two faults, POSIX lets a rename, a link or a chain of mkdirs report either.
            let is_either = [1, 9, 12].contains(&call) && expected.is_err() && found.is_err();
            assert!(
                is_either || found == expected,
                "call {call} of {path}, {other}: {found:?}, not {expected:?}"
            );
        }
        dfs.remove_dir_all(top).expect("is removed");
    }
    assert_eq!(dfs.read_dir("/").expect("lists").len(), 0);
    drop(dfs);
    cluster.end();
}

#[test]
fn a_dropped_draft_vanishes_and_a_dropped_file_stays() {
    let cluster = Cluster::start();
    let dfs = connect(&cluster);
    let [mut draft, mut file] = [("draft", Mode::Replace), ("file", Mode::Create)]
        .map(|(name, mode)| dfs.open_with(name, mode).expect("opens"));
    draft
        .write_all(b"half")
        .and_then(|()| file.write_all(b"whole"))
        .expect("writes");
    assert!(file.read(&mut [0]).is_err());
    drop((dfs, draft, file));
    let read = |name| fs::read(cluster.path().join(name)).map_err(|error| error.kind());
    assert_eq!(
        [read("draft"), read("file")],
        [Err(ErrorKind::NotFound), Ok(b"whole".to_vec())]
    );
    cluster.end();
}

#[test]
fn a_replacement_is_one_step_that_shows_no_other_name() {
    let cluster = Cluster::start();
    let (writer, reader) = (connect(&cluster), connect(&cluster));
    writer.write("a", "0").expect("writes");
    std::thread::scope(|scope| {
        let writing = scope.spawn(|| (1..60).try_for_each(|n| writer.write("a", n.to_string())));
        while !writing.is_finished() {
            let names = reader
                .read_dir("/")
                .expect("lists")
                .into_iter()
                .map(|entry| entry.name);
            assert_eq!(Vec::from_iter(names), ["a"]);
            assert!(!reader.read("a").expect("is never absent").is_empty());
        }
        writing.join().expect("ends").expect("writes");
    });
    writer.symlink("/a", "link").expect("links");
    assert_eq!(fs::read(cluster.path().join("link")).expect("reads"), b"59");
    drop((writer, reader));
    cluster.end();
}

#[test]
fn copies_have_the_bytes_and_a_new_one_has_the_mode() {
    let cluster = Cluster::start();
    let (dfs, bytes) = (
        connect(&cluster),
        Vec::from_iter((0..3_000_000_u32).map(|n| n.to_le_bytes()[1])),
    );
    let copy_of = |path: &str| Content::CopyOf(path.into());
    let entries = [
        ("d/a".into(), Content::Bytes(bytes.clone().into())),
        ("d/e".into(), Content::Directory),
        ("b".into(), copy_of("d/a")),
    ];
    dfs.bulk().write(&entries, Mode::New, true).expect("writes");
    dfs.set_permissions("d/a", Permissions::from_mode(0o600))
        .expect("sets");
    let old = dfs.metadata("b").expect("exists").mode();
    for (name, mode) in [("b", old), ("c", 0o600)] {
        assert_eq!(dfs.copy("d/a", name).expect("copies"), 3_000_000);
        assert_eq!(dfs.metadata(name).expect("exists").mode(), mode);
        assert!(fs::read(cluster.path().join(name)).expect("reads") == bytes);
    }
    let failure = dfs
        .bulk()
        .write(&[("e".into(), copy_of("missing"))], Mode::New, false)
        .expect_err("fails");
    assert_eq!(
        (&*failure.path, failure.error.kind()),
        (Path::new("missing"), ErrorKind::NotFound)
    );
    drop(dfs);
    cluster.end();
}

#[test]
fn the_example_of_the_manual_runs_even_inside_a_runtime() {
    let page = include_str!("../../../../docs/guides/library.md");
    let (_, shown) = page.split_once("```rust\n").expect("has an example");
    let example =
        include_str!("../../../../dfs-client/examples/by_path.rs").replace("\n    ", "\n");
    assert!(example.contains(shown.split_once("```").expect("ends").0));
    let (cluster, runtime) = (
        Cluster::start(),
        tokio::runtime::Runtime::new().expect("a runtime"),
    );
    let word = runtime.block_on(async { by_path::greet(&connect(&cluster)) });
    assert_eq!(word.expect("succeeds"), "world");
    cluster.end();
}
