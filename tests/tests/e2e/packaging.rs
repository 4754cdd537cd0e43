//! Tests the packaging: systemd units, example settings, mount.dfs and the scripts.

use clap::CommandFactory;
use dfs_tests::shell;
use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

pub(crate) fn top() -> PathBuf {
    let tests = Path::new(env!("CARGO_MANIFEST_DIR"));
    tests.parent().expect("tests/ is in the top").to_path_buf()
}

fn text(path: &str) -> String {
    fs::read_to_string(top().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

#[test]
fn units_are_clean() {
    let folder = tempfile::tempdir().expect("a folder");
    let at = folder.path().display();
    // The binaries need not be installed, and a template is verified as one of its instances.
    let said = shell::ok(&format!(
        "cd {}/packaging/systemd
         for unit in *.service *.socket; do
             sed 's|/usr/bin/dfs[-a-z]*|/bin/true|' $unit > {at}/${{unit/@/@mnt-dfs}}
         done
         cd {at} && systemd-analyze verify --recursive-errors=one ./*.service",
        top().display()
    ));
    assert_eq!(said.trim(), "");
}

#[test]
fn a_mount_stops_before_minions_and_master() {
    let mount = text("packaging/systemd/dfs-mount@.service");
    let after = mount.lines().find(|line| line.starts_with("After="));
    let after = after.expect("has an order");
    for first in ["dfs-master.service", "dfs-minion.service"] {
        assert!(after.contains(first), "{after}");
    }
    assert!(mount.contains("Before=remote-fs.target"));
    for unit in ["dfs-master", "dfs-minion", "dfs-mount@"] {
        let unit = text(&format!("packaging/systemd/{unit}.service"));
        for line in [
            "Type=notify",
            "Restart=on-failure",
            "NoNewPrivileges=yes",
            "LimitCORE=0",
        ] {
            assert!(unit.contains(line), "{line} in\n{unit}");
        }
    }
}

#[test]
fn examples_name_every_setting_and_its_form() {
    examples::<dfs_master::config::Settings>("master");
    examples::<dfs_minion::settings::Settings>("minion");
    examples::<dfs_fuse::Settings>("mount");
}

fn examples<T: CommandFactory + clap::Parser>(name: &str) {
    let example = text(&format!("packaging/examples/{name}.toml"));
    let internal = [
        "session_term",
        "no_resend",
        "fd_store",
        "notify_for",
        "source",
        "tethered",
    ];
    let keys: BTreeSet<String> = T::command()
        .get_arguments()
        .filter(|arg| !internal.contains(&arg.get_id().as_str()))
        .filter(|arg| (name, arg.get_id().as_str()) != ("master", "threads"))
        .map(|arg| arg.get_long().unwrap_or(arg.get_id().as_str()).to_owned())
        .collect();
    let settings = example.lines().filter_map(|line| {
        let setting = line.strip_prefix("# ").unwrap_or(line);
        let (key, _) = setting.split_once(" = ")?;
        (!key.contains(' ')).then(|| (key.to_owned(), setting.to_owned()))
    });
    let (named, lines): (BTreeSet<String>, Vec<String>) = settings.unzip();
    assert_eq!(
        named, keys,
        "keys of {name}.toml, and settings of the program"
    );
    let folder = tempfile::tempdir().expect("a folder");
    for (what, text) in [("as it is", example), ("with all of it", lines.join("\n"))] {
        let path = folder.path().join("settings.toml");
        fs::write(&path, text).expect("writes");
        let line = ["program".into(), "--config".into(), path.into_os_string()];
        let dir = (name == "mount" && what == "as it is").then(|| "/mnt/dfs".into());
        let loaded = dfs_host::settings::try_load::<T>(line.into_iter().chain(dir));
        if let Err(error) = loaded {
            panic!("{name}.toml {what}: {error}");
        }
    }
}

#[test]
fn a_line_of_fstab_becomes_a_mount() {
    for (line, expected) in [
        (
            "127.0.0.1:7400 /mnt/dfs -o rw,_netdev",
            "dfs mount /mnt/dfs --master 127.0.0.1:7400 -o plain_source -o rw,_netdev --timeout 90s -- --wait 80s",
        ),
        (
            "dfs@a:1,b:2 /mnt/dfs -s -n -o ro -t fuse.dfs",
            "dfs mount /mnt/dfs --master dfs@a:1,b:2 -o sloppy -o ro --timeout 90s -- --wait 80s",
        ),
        (
            "m:1 /mnt/dfs",
            "dfs mount /mnt/dfs --master m:1 -o plain_source --timeout 90s -- --wait 80s",
        ),
        (
            "dfs@m:1 /mnt/dfs -o rw,remount,ro",
            "env LIBMOUNT_FORCE_MOUNT2=always mount -i --options-mode ignore -o rw,remount,ro /mnt/dfs",
        ),
    ] {
        for program in ["mount.dfs", "mount.fuse.dfs"] {
            let program = top().join("packaging").join(program);
            let said = shell::ok(&format!("{} {line} -f -v", program.display()));
            assert_eq!(said.trim(), expected);
        }
    }
    let program = top().join("packaging/mount.dfs");
    let wrong = shell::run(&format!("{} only-one", program.display()));
    wrong.assert_says("usage:");
}

#[test]
fn install_puts_everything_in_its_place() {
    let folder = tempfile::tempdir().expect("a folder");
    let at = folder.path().display();
    let script = format!(
        "mkdir {at}/bin
         for name in dfs dfs-master dfs-minion dfs-fuse; do echo $name > {at}/bin/$name; done
         DFS_BIN={at}/bin {}/scripts/install --prefix /opt/dfs --destdir {at}/root
         cd {at}/root && find . -type f -o -type l | sort",
        top().display()
    );
    let said = shell::ok(&script);
    for path in [
        "./etc/dfs/master.toml",
        "./etc/dfs/minion.toml",
        "./etc/dfs/mount.toml",
        "./opt/dfs/bin/dfs",
        "./opt/dfs/bin/dfs-fuse",
        "./opt/dfs/bin/dfs-master",
        "./opt/dfs/bin/dfs-minion",
        "./sbin/mount.dfs",
        "./sbin/mount.fuse.dfs",
        "./sbin/umount.fuse.dfs",
        "./usr/lib/systemd/system/dfs-mount@.service",
        "./usr/lib/sysusers.d/dfs.conf",
    ] {
        assert!(said.lines().any(|line| line == path), "{path} in\n{said}");
    }
    let unit = folder
        .path()
        .join("root/usr/lib/systemd/system/dfs-master.service");
    let unit = fs::read_to_string(unit).expect("is installed");
    assert!(
        unit.contains("ExecStart=/opt/dfs/bin/dfs-master "),
        "{unit}"
    );
    let program = fs::read_to_string(folder.path().join("root/sbin/mount.dfs"));
    let program = program.expect("is installed");
    assert!(program.contains(":/opt/dfs/bin\n"), "{program}");
    // Reinstalling preserves edited settings.
    fs::write(folder.path().join("root/etc/dfs/master.toml"), "copies = 2").expect("writes");
    shell::ok(&script.replace("mkdir ", "mkdir -p "));
    let kept = fs::read_to_string(folder.path().join("root/etc/dfs/master.toml"));
    assert_eq!(kept.expect("is there"), "copies = 2");
}

#[test]
fn the_quickstart_is_short_and_explains_its_errors() {
    assert!(text("scripts/quickstart").lines().count() <= 100);
    let folder = tempfile::tempdir().expect("a folder");
    let at = folder.path().display();
    fs::write(folder.path().join("file"), "").expect("writes");
    for (arguments, says) in [
        (
            format!("--data {at}/data /proc"),
            "another file system is mounted there",
        ),
        (format!("--data {at}/data {at}"), "it has files in it"),
        (
            format!("--data {at}/data {at}/dir --copies 4"),
            "say --minions 4",
        ),
        (
            format!("--data {at}/data {at}/dir --minions 0"),
            "a number from 1 to 99",
        ),
        (
            format!("--stop --data {at}/nowhere"),
            "there is no cluster in",
        ),
        (format!("--wipe {at}/dir"), "--wipe needs --stop"),
        ("--what".to_owned(), "there is no option --what"),
    ] {
        let quickstart = top().join("scripts/quickstart");
        let ended = shell::run(&format!(
            "DFS_BIN=$(dirname {:?}) {} {arguments}",
            dfs_tests::process::binary("dfs"),
            quickstart.display()
        ));
        assert!(!ended.status.success());
        assert!(ended.output.contains(says), "{arguments}: {}", ended.output);
    }
}

/// Runs `script` in a repository with the files that scripts/release edits. A stub replaces
/// scripts/package.
pub(crate) fn in_repository(script: &str) {
    let folder = tempfile::tempdir().expect("a folder");
    shell::ok(&format!(
        r#"cd '{}'; mkdir sources; (cd '{}'; cp --parents scripts/release {{.,python}}/Cargo.toml {{.,fuzz,python}}/Cargo.lock "$OLDPWD/sources")
        cd sources; unset DFS_BIN CARGO_TARGET_DIR; export GIT_CONFIG_GLOBAL=/dev/null
        printf '# Changelog\n\n## 0.0.1 - 2000-01-02\n\n- Another.\n' > CHANGELOG.md
        printf '#!/bin/sh\nmkdir -p $4/container; echo $2 > $4/dfs.deb; ls -d $4/dfs.deb $4/container' > scripts/package
        chmod +x scripts/package
        commit() {{ git add .; git -c user.name=a -c user.email=a@example.invalid commit -qm change; }}
        refuses() {{ if scripts/release "${{@:2}}" 2> ../error; then false; else grep "$1" ../error; fi; }}
        record() {{ install -D Cargo.toml "tests/released/$(git rev-parse --short "$1")/cluster.tar.zst"; commit; }}
        change() {{ sed -i '2a ## Unreleased\n\n- A change.\n' CHANGELOG.md; commit; }}
        git init -q; commit; record HEAD; change; set -x
        {script}"#,
        folder.path().display(),
        top().display()
    ));
}

#[test]
fn a_release_sets_the_version_and_then_builds_with_checksums() {
    in_repository(
        r#"crates=$(grep -h -A1 '^name = "dfs-' {.,fuzz,python}/Cargo.lock | grep ^version | grep -vc '"0.0.0"')
        scripts/release 99.0.0 --out ../out | grep 'git commit'
        [ ! -e ../out ]
        grep -xE '## 99.0.0 - [0-9]{4}-[0-9]{2}-[0-9]{2}' CHANGELOG.md
        [ "$(git diff | grep -c '^+version = "99.0.0"')" = $((crates + 2)) ]
        refuses 'commit or remove' 99.0.0
        commit
        scripts/release 99.0.0 --out ../out | grep 'publish dfs.deb and SHA256SUMS'
        (cd ../out; grep -x 99.0.0 dfs.deb; sha256sum -c SHA256SUMS)"#,
    );
}

#[test]
fn a_release_lists_each_wheel_with_its_checksum() {
    in_repository(
        r#"printf '#!/bin/sh\nmkdir -p $4; for f in a b; do echo $f > $4/$f.whl; done; ls $4/*.whl' > scripts/package
        commit; scripts/release 99.0.0; commit; scripts/release 99.0.0 --out ../out
        cd ../out/site/wheels; sha256sum -c ../../SHA256SUMS
        for f in a b; do grep "href=.$f.whl#sha256=$(echo $f | sha256sum | cut -c -64).>" index.html; done"#,
    );
}

#[test]
fn a_release_refuses_a_wrong_version_changelog_or_program() {
    in_repository(
        r#"refuses 'name a version' v99
        refuses 'is lower' 0.0.2
        refuses 'needs a registry' 99.0.0 --push registry.example/dfs:latest
        scripts/release 99.0.0; commit
        refuses 'must begin with' 99.1.0
        mkdir ../bin; printf '#!/bin/sh\necho "dfs 99.0.0 (0123456789)"' > ../bin/dfs; chmod +x ../bin/dfs
        DFS_BIN=../bin refuses 'build it again' 99.0.0
        sed -i '2a ## Unreleased\n\n### Fixed\n' CHANGELOG.md; commit
        refuses 'name a higher version' 99.0.0
        refuses 'is empty' 99.1.0"#,
    );
}

#[test]
fn a_release_needs_the_records_of_the_previous_one() {
    in_repository(
        r#"scripts/release 99.0.0; commit; released=$(git rev-parse HEAD); change
        refuses 'lacks the records of 99.0.0' 99.1.0; git diff --exit-code
        record HEAD; refuses 'lacks the records of 99.0.0' 99.1.0
        record $released; scripts/release 99.1.0
        rm -r tests/released; commit; refuses 'lacks the records of 99.0.0' 99.1.0"#,
    );
}

#[test]
fn default_packages_sort_by_their_commits_and_around_the_release() {
    in_repository(&format!(
        r#"cp '{}/scripts/package' scripts; export GIT_COMMITTER_DATE=2027-01-01T00:00:00Z
        # Without packaging/stage, the script ends after it has named the version.
        printf '#!/bin/sh\necho amd64' > ../dpkg-gencontrol; chmod +x ../dpkg-gencontrol; cp ../dpkg{{-gencontrol,}}
        note() {{ {{ PATH=$PWD/..:$PATH scripts/package --out ../out 2>&1 || true; }} | grep -oP 'staging dfs \K.*' >> ../all; }}
        commit; scripts/release 99.0.0; commit; note
        touch other; commit; note
        echo 99.0.0 >> ../all
        sed -i '2a ## Unreleased' CHANGELOG.md; commit; note
        echo edit > other; note
        sort -cuV ../all; [ "$(wc -l < ../all)" = 5 ]"#,
        top().display()
    ));
}

mod as_root {
    use super::*;

    #[test]
    fn the_quickstart_names_the_remedy_for_missing_fuse_before_it_builds() {
        shell::ok_in_namespaces(
            r#"unset DFS_BIN; export PATH=/usr/bin:/bin
            refuses() { said=$("${@:2}" "$TOP/scripts/quickstart" /mnt/dfs 2>&1) && exit 1; grep -F -- "$1" <<< "$said"; }
            refuses '--cap-add SYS_ADMIN' setpriv --bounding-set=-sys_admin
            mount -t tmpfs none /dev
            refuses 'modprobe fuse' env"#,
        );
    }

    #[test]
    fn a_bare_quickstart_that_cannot_mount_prints_a_put_and_a_get_that_work() {
        let folder = tempfile::tempdir().expect("a folder");
        shell::ok_in_namespaces(&format!(
            r#"cd '{}'; export HOME=$PWD; unset XDG_STATE_HOME; set -x
            without_mount() {{
                fails "${{@:2}}" "$DFS_BIN/dfs" up 2> said; grep -F 'dfs up --no-mount' said
                fails pgrep -r R,S,D,T dfs-m; test ! -e dfs
                "${{@:2}}" "$TOP/scripts/quickstart" > hints 2> said; grep -F -- "$1" said; test ! -e dfs
                grep -E 'dfs (put|get) ' hints | cut -c 10- | bash -e | cmp - /etc/os-release
                "$TOP/scripts/quickstart" --stop --wipe
            }}
            # Only the attempt shows that this root may not mount.
            without_mount refused setpriv --securebits +noroot
            mount -t tmpfs none /dev; mknod -m 666 /dev/null c 1 3; mknod /dev/urandom c 1 9
            without_mount 'modprobe fuse' env"#,
            folder.path().display()
        ));
    }

    #[test]
    fn replaced_daemons_of_one_user_are_named_with_a_command_that_works() {
        let folder = tempfile::tempdir().expect("a folder");
        shell::ok_in_namespaces(&format!(
            r#"cd '{}'; "$TOP/packaging/stage" "$PWD/prefix"; PATH=$PWD/prefix/bin:$PATH; set -x
            dfs up 'my mount' --data 'my data' --minions 1
            prefix/share/dfs/outdated
            mount -t tmpfs none /run; mkdir /run/dfs-replaced; record=/run/dfs-replaced/$(stat -Lc %d-%i prefix/bin/dfs)
            cp --remove-destination "$DFS_BIN/dfs" prefix/bin/
            cat prefix/share/dfs/{{protocol,previous-release}} > $record
            fails prefix/share/dfs/outdated > output; fails grep 'another protocol' output
            {{ cat prefix/share/dfs/protocol; echo 0.5.0; }} > $record
            fails prefix/share/dfs/outdated --restart | tee output; grep 'another protocol' output
            for name in master minion-1 mount; do grep "($(cat "my data/run/$name.pid")): as root" output; done
            [ "$(grep -c '^  dfs-' output)" = 3 ]
            eval "$(grep -om 1 'dfs down.*' output)"
            prefix/share/dfs/outdated
            mountpoint 'my mount'; dfs down --data 'my data'"#,
            folder.path().display()
        ));
    }
}
