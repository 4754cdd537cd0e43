//! Tests the signed repository of scripts/release with the real apt, which needs neither root nor a network here.

use crate::packaging::{in_repository, top};

/// Creates two keys with similar names, a stub that builds empty packages, and a private apt.
const SETUP: &str = r#"
at=$(realpath ..); export LC_ALL=C GNUPGHOME=$at/keys APT_CONFIG=$at/apt.conf
mkdir -m 700 "$GNUPGHOME"; trap 'gpgconf --kill gpg-agent' EXIT
for name in owner 'former owner'; do gpg --batch --passphrase '' --quick-generate-key "$name" ed25519 sign never; done
cat > scripts/package << 'END'
#!/bin/sh -e
umask 022; mkdir -p $4 ../tree/DEBIAN
for cpu in amd64 arm64; do
    printf 'Package: dfs\nVersion: %s\nArchitecture: %s\nMaintainer: a\nDescription: a\n' $2 $cpu > ../tree/DEBIAN/control
    dpkg-deb --root-owner-group --build ../tree $4/dfs_$2_$cpu.deb >&2
    echo $4/dfs_$2_$cpu.deb
done
END
commit; scripts/release 99.0.0; commit
repository=$at/out/site/apt
mkdir -p ../apt/etc/apt/{apt.conf.d,preferences.d,sources.list.d} ../apt/var/cache/apt; touch ../apt/status
echo "deb [signed-by=$at/trusted.gpg] copy:$repository ./" > ../apt/etc/apt/sources.list
echo "Dir \"$at/apt\"; Dir::State::status \"$at/apt/status\"; APT::Sandbox::User \"$(id -un)\";" > "$APT_CONFIG"
release() { scripts/release 99.0.0 --out ../out --key owner; cp "$repository/dfs.gpg" ../trusted.gpg; }
download() (
    cd "$at"; rm -rf apt/var/lib/apt dfs_*.deb; mkdir -p apt/var/lib/apt/lists/partial
    apt-get -o APT::Architecture="$1" update && apt-get -o APT::Architecture="$1" download dfs
)
rejects() { if download amd64 > ../error 2>&1; then false; else grep -E "$1" ../error; fi; }
"#;

fn with_apt(script: &str) {
    in_repository(&format!(
        "install -D -t packaging '{}/packaging/apt-repository'{SETUP}{script}",
        top().display()
    ));
}

#[test]
fn apt_accepts_a_release_for_each_architecture() {
    with_apt(
        r#"release
        for cpu in amd64 arm64; do
            download $cpu 2> ../warnings; if grep '^[WE]:' ../warnings; then false; fi
            cmp ../{.,out}/dfs_99.0.0_$cpu.deb
        done
        [ "$(gpg --show-keys --with-colons ../trusted.gpg | grep -c ^pub)" = 1 ]"#,
    );
}

#[test]
fn apt_rejects_a_changed_package_index_or_signature() {
    with_apt(
        r#"release; sed -i s/debian-binary/debian-binarx/ "$repository"/*.deb; rejects 'Hash Sum mismatch'
        release; sed -i 's/^Maintainer: a/Maintainer: b/' "$repository/Packages"; rejects 'Hash Sum mismatch'
        release; sed -i 's/^Label: dfs/Label: other/' "$repository/InRelease"; rejects 'is not signed'
        release; rm -r "$repository"
        packaging/apt-repository 'former owner' "$repository" ../out/*.deb; rejects 'is not signed'"#,
    );
}

#[test]
fn a_release_reports_a_missing_key_before_it_builds() {
    with_apt(
        r#"refuses 'cannot sign with the key stranger' 99.0.0 --out ../out --key stranger
        [ ! -e ../out ]
        release; scripts/release 99.0.0 --out ../out 2> ../error
        head -1 ../error | grep 'no apt repository'
        [ ! -e "$repository" ]"#,
    );
}
