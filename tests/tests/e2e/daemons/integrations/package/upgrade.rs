//! Upgrades the Debian package while its daemons run without systemd.

use super::debian::{CACHE, Debian, TOP};

/// The commit of version 0.1.0.
const RELEASE: &str = "55e4912";

/// Packages the release with its own install script, as /srv/released.deb. `DFS_RELEASED_BIN` names
/// a folder of its binaries; otherwise they are built.
fn package_release(debian: &Debian) {
    debian.outside(&format!(
        r#"mkdir sources; git -C '{TOP}' archive {RELEASE} | tar -C sources -x
        target='{CACHE}/{RELEASE}'
        export DFS_BIN=${{DFS_RELEASED_BIN:-$target/debug}}
        [ -n "${{DFS_RELEASED_BIN:-}}" ] || cargo build --quiet --locked --bins --target-dir "$target" \
            --manifest-path sources/Cargo.toml -p=dfs-{{master,minion,fuse,cli}}
        sources/scripts/install --prefix /usr --destdir "$PWD/released"
        cp sources/scripts/quickstart root/srv/
        strip released/usr/bin/*
        mkdir released/DEBIAN
        printf '%s\n' 'Package: dfs' 'Version: 0.1.0-1' "Architecture: $(dpkg --print-architecture)" \
            'Depends: fuse3' 'Maintainer: The dfs authors' 'Description: dfs' > released/DEBIAN/control
        # Packagers may or may not have declared the settings as conffiles.
        echo /etc/dfs/master.toml > released/DEBIAN/conffiles
        dpkg-deb -Znone --build released root/srv/released.deb"#
    ));
}

#[test]
#[ignore = "needs a Debian chroot and a build of the release"]
fn an_upgrade_from_the_release_preserves_data_and_settings() {
    let debian = Debian::fresh();
    package_release(&debian);
    debian.install("/srv/released.deb libc6-dev");
    debian.offline(
        r#"start() {
            dfs-master --config /etc/dfs/master.toml 2>> /srv/log & master=$!
            dfs-minion --config /etc/dfs/minion.toml 2>> /srv/log & minion=$!
            eventually sh -c 'dfs minion list --master 127.0.0.1:7400 | grep "^ *1  *alive"'
            mount -t dfs 127.0.0.1:7400 /mnt
        }
        printf '%s\n' 'copies = 1' 'listen = ["127.0.0.1:7400"]' >> /etc/dfs/master.toml; echo 'rack = "r1"' >> /etc/dfs/minion.toml
        sha256sum /etc/dfs/*.toml > /srv/sums
        start
        DFS_BIN=/usr/bin /srv/quickstart
        for point in /mnt ~/dfs; do cp -a /usr/include $point/; done

        # apt refuses a downgrade, and fails at a prompt.
        apt-get -qq install /srv/dfs_*.deb < /dev/null | tee /srv/output
        grep 'another protocol' /srv/output
        grep "dfs-master ($master): kill $master.*--config /etc/dfs/master.toml" /srv/output
        grep 'dfs-fuse .*dfs down --data' /srv/output
        sha256sum -c /srv/sums
        for point in /mnt ~/dfs; do cp /usr/bin/bash $point/; done

        umount /mnt; kill $minion; wait $minion; kill $master; wait $master
        start
        dfs down; dfs up
        for point in /mnt ~/dfs; do
            diff -r /usr/include $point/include; cmp /usr/bin/bash $point/bash
        done
        dpkg --purge dfs
        [ ! -e /etc/dfs ]"#,
    );
}

#[test]
#[ignore = "needs a Debian chroot"]
fn an_upgrade_after_init_has_no_prompt_and_preserves_open_files() {
    let debian = Debian::fresh();
    debian.package("", "--out root/srv/first --version 1");
    debian.install("/srv/first/*.deb");
    debian.offline(
        r#"# dpkg prompts only for a file that the new package changes too.
        dpkg-deb -R /srv/first/*.deb /srv/tree
        sed -i 's/^Version: 1/Version: 2/' /srv/tree/DEBIAN/control
        find /srv/tree -name '*.toml' | xargs sed -i '$a # A new setting.'
        dpkg-deb -Znone --build /srv/tree /srv/next.deb

        dfs init > /dev/null
        fails cmp /etc/dfs/{,examples/}minion.toml
        sha256sum /etc/dfs/*.toml > /srv/sums
        exec 7> /mnt/dfs/file; echo before >&7
        dpkg -i /srv/next.deb < /dev/null | tee /srv/output
        grep "dfs-master ($(cat /run/dfs/master.pid)): kill.*dfs init" /srv/output
        # The mount waits for the other daemons, which no unit restarts.
        fails [ "/proc/$(cat /run/dfs/mount.pid)/exe" -ef /usr/bin/dfs ]
        kill $(cat /run/dfs/{master,minion}.pid)
        eventually fails grep -qsxE 'dfs-(master|minion)' /proc/[0-9]*/comm
        dfs init > /dev/null; dfs reload; /usr/share/dfs/outdated
        echo after >&7; exec 7>&-
        [ "$(xargs < /mnt/dfs/file)" = 'before after' ]
        fails grep protocol /srv/output
        sha256sum -c /srv/sums
        grep 'A new setting' /etc/dfs/examples/minion.toml
        dpkg --remove dfs
        fails grep fuse.dfs /proc/mounts"#,
    );
}
