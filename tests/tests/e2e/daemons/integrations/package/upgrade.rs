//! Upgrades the Debian package while its daemons run without systemd.

use super::debian::Debian;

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
