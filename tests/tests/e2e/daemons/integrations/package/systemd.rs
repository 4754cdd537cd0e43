//! Upgrades default packages and the archive while systemd runs their daemons.

use super::debian::Debian;

/// Shell functions. `variant NAME SCRIPT` edits the tree of the later package into /srv/NAME.deb.
const FUNCTIONS: &str = r#"
    units='dfs-master dfs-minion dfs-mount@mnt-dfs'
    pids() { systemctl show --value -p MainPID $units | xargs; }
    is_current() { [ "/proc/$(systemctl show --value -p MainPID $1)/exe" -ef "$(command -v dfs)" ]; }
    all_are_current() { for unit in $units; do is_current $unit; done; }
    upgrade() { dpkg -i "$@" < /dev/null 2>&1 | tee /srv/output; }
    says() { grep -- "$1" /srv/output; }
    variant() {
        dpkg-deb -R /srv/later/*.deb /srv/$1; (cd /srv/$1; eval "$2")
        dpkg-deb -Znone --build /srv/$1 /srv/$1.deb; rm -r /srv/$1
    }
    # Runs the listed commands. A mount gets the one for a refused reload.
    obey() { grep '^  dfs-' /srv/output | grep -o 'systemctl restart .*' | bash -ex; }
"#;

/// A system with systemd and fuse3, and with a default package of a later commit in /srv/later.
fn system() -> Debian {
    let debian = Debian::fresh();
    debian.package("SOURCE_DATE_EPOCH=4000000000", "--out root/srv/later");
    debian.install("systemd fuse3");
    debian
}

#[test]
#[ignore = "needs a Debian chroot"]
fn an_upgrade_between_default_packages_moves_every_daemon() {
    let scenario = r#"
        dpkg -i /srv/dfs_*.deb; dfs init > /dev/null
        exec 7> /mnt/dfs/file
        step() {
            upgrade "$1"
            all_are_current; /usr/share/dfs/outdated
            fails says 'replaced build'
            echo "$2" >&7
        }
        step /srv/later/*.deb upgrade
        fails says downgrading
        step /srv/later/*.deb reinstall
        step /srv/dfs_*.deb downgrade
        says downgrading
        exec 7>&-
        [ "$(xargs < /mnt/dfs/file)" = 'upgrade reinstall downgrade' ]

        systemctl stop dfs-minion
        upgrade /srv/later/*.deb
        is_current dfs-master
        fails systemctl is-active dfs-minion"#;
    system().booted(&[FUNCTIONS, scenario].concat());
}

#[test]
#[ignore = "needs a Debian chroot"]
fn an_upgrade_names_each_daemon_that_it_leaves() {
    let scenario = r#"
        dpkg -i /srv/dfs_*.deb; dfs init > /dev/null
        cp /usr/bin/bash /mnt/dfs/
        leaves_all() {
            local before=$(pids)
            upgrade "$1"
            [ "$(pids)" = "$before" ]
            fails is_current dfs-mount@mnt-dfs
            [ "$(says '^  dfs-' | grep -oP '\(\K\d+' | xargs)" = "$before" ]
            fails /usr/share/dfs/outdated
        }

        printf '#!/bin/sh\nexit 101\n' > /usr/sbin/policy-rc.d; chmod +x /usr/sbin/policy-rc.d
        leaves_all /srv/later/*.deb
        says 'policy-rc.d forbids'; fails says 'another protocol'
        rm /usr/sbin/policy-rc.d
        upgrade /srv/later/*.deb
        all_are_current

        rm /usr/share/dfs/protocol
        leaves_all /srv/later/*.deb
        says 'another protocol'
        obey; all_are_current

        # A reinstall does not hide that the daemons predate the change of the protocol.
        variant next 'echo 65535 > usr/share/dfs/protocol'
        leaves_all /srv/next.deb
        leaves_all /srv/next.deb
        says 'another protocol'
        obey; all_are_current

        echo 'copies = "many"' > /srv/invalid; cp /etc/dfs/master.toml /srv/valid
        cp /srv/invalid /etc/dfs/master.toml
        upgrade /srv/next.deb
        says 'dfs-master is DOWN.*systemctl restart dfs-master'
        fails is_current dfs-minion; says '^  dfs-minion'; says '^  dfs-fuse'
        cp /srv/valid /etc/dfs/master.toml; systemctl restart dfs-master
        /usr/share/dfs/outdated --restart
        all_are_current
        cmp /usr/bin/bash /mnt/dfs/bash

        # A failed restart also counts if no old daemon remains.
        systemctl stop dfs-mount@mnt-dfs
        echo 'reserve = "much"' >> /etc/dfs/minion.toml
        upgrade /srv/next.deb
        fails /usr/share/dfs/outdated > /srv/output
        says 'dfs-minion is DOWN'; fails says 'replaced build'"#;
    system().booted(&[FUNCTIONS, scenario].concat());
}

#[test]
#[ignore = "needs a Debian chroot"]
fn the_archive_names_the_daemons_of_the_build_that_it_replaces() {
    let scenario = r#"
        tar -C /srv -xf /srv/dfs_*.tar.gz
        /srv/dfs-*/install; dfs init > /dev/null
        before=$(pids)
        /srv/dfs-*/install | tee /srv/output
        [ "$(says '^  dfs-' | grep -oP '\(\K\d+' | xargs)" = "$before" ]
        fails says 'another protocol'
        /usr/local/share/dfs/outdated --restart
        all_are_current

        # The package finds the daemons of the archive.
        upgrade /srv/later/*.deb
        rm /usr/local/bin/dfs*; hash -r
        obey; all_are_current"#;
    system().booted(&[FUNCTIONS, scenario].concat());
}

#[test]
#[ignore = "needs a Debian chroot"]
fn the_rpm_upgrades_beside_an_open_file_and_its_removal_leaves_the_data() {
    // Debian's packages provide the dependencies, which rpm cannot know.
    let scenario = r#"
        rpm -i --nodeps /srv/dfs-*.rpm; dfs init > /dev/null
        exec 7> /mnt/dfs/file
        rpm -U --nodeps /srv/later/*.rpm
        all_are_current; /usr/share/dfs/outdated
        echo kept >&7; exec 7>&-
        rpm -e dfs
        fails mountpoint /mnt/dfs; fails systemctl is-active $units
        [ ! -e /usr/bin/dfs ]; [ ! -e /usr/share/dfs ]
        rpm -i --nodeps /srv/later/*.rpm; systemctl start $units
        eventually grep -x kept /mnt/dfs/file"#;
    let system = system();
    system.install("rpm");
    system.booted(&[FUNCTIONS, scenario].concat());
}
