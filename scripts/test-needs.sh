# shellcheck shell=bash
# Part of scripts/test: installs the tools of the tests, and finds the tests that cannot run here.

cache=${XDG_CACHE_HOME:-$HOME/.cache}/dfs-tools
PATH=$PATH:/sbin:/usr/sbin

# The programs that the tests run, each with its Debian package.
programs=(
    cc:build-essential fusermount3:fuse3 pgrep:procps fio:fio sqlite3:sqlite3 rsync:rsync git:git setfattr:attr
    setfacl:acl mkfs.ext4:e2fsprogs xfs_io:xfsprogs strace:strace ip:iproute2 ss:iproute2 vi:vim-tiny
    nft:nftables curl:curl fscrypt:fscrypt mdb_load:lmdb-utils inotifywait:inotify-tools
    diff:diffutils tar:tar zstd:zstd python3:python3 openssl:openssl btrfs:btrfs-progs
    /usr/lib/openssh/sftp-server:openssh-sftp-server gpg:gpg gpg-agent:gpg-agent dpkg-scanpackages:dpkg-dev
)

has() { command -v "$1" > /dev/null; }
has_venv() { python3 -c 'import ensurepip' 2> /dev/null; }

# Installs the missing programs, and the packages in the arguments. A failure only causes skips.
install_packages() {
    local program missing=("$@") as_root=()
    for program in "${programs[@]}"; do
        has "${program%%:*}" || missing+=("${program#*:}")
    done
    has_venv || missing+=(python3-venv)
    [ ${#missing[@]} -gt 0 ] || return 0
    [ "$EUID" = 0 ] || as_root=(sudo)
    if ! has apt-get || ! has "${as_root[0]-sh}"; then
        echo "scripts/test: more tests would run with these packages, by Debian's names: ${missing[*]}" >&2
        [ -z "${DFS_CI-}" ]
        return
    fi
    echo "installing ${missing[*]}"
    if [ "${1-}" = postgresql ]; then
        # The tests do not use the package's default database.
        "${as_root[@]}" install -D -m 644 /dev/stdin /etc/postgresql-common/createcluster.d/dfs-tests.conf \
            <<< 'create_main_cluster = false'
    fi
    "${as_root[@]}" sh -c 'apt-get update -q; DEBIAN_FRONTEND=noninteractive apt-get install -qy --no-install-recommends "$@"' \
        - "${missing[@]}" && return
    echo "scripts/test: could not install ${missing[*]}" >&2
    [ -z "${DFS_CI-}" ]
}

install_databases() {
    { has mariadbd && compgen -G '/usr/lib/postgresql/*/bin/initdb' > /dev/null; } ||
        install_packages postgresql mariadb-server-core mariadb-client-core
}

# The test runner. Debian 12 has no package. conda-forge's takes seconds; a build takes minutes, even
# without optimisation. An installed runner serves if it is as new as .config/nextest.toml requires.
install_runner() {
    local version
    version=$(sed -n 's/^nextest-version = "\(.*\)"/\1/p' .config/nextest.toml)
    local folder=$cache/cargo-nextest-$version
    PATH=$folder/bin:$PATH
    if ! has_runner "$version" && has micromamba; then
        micromamba create --quiet --yes --prefix "$folder" --override-channels -c conda-forge "cargo-nextest=$version" || true
    fi
    has_runner "$version" || download_runner "$folder" 2> /dev/null || true
    if ! has_runner "$version"; then
        echo "building cargo-nextest $version"
        CARGO_PROFILE_DEV_DEBUG=false cargo install --locked --debug --force --root "$folder" "cargo-nextest@$version"
    fi
    hash -r
}

# Unpacks the same package without micromamba.
download_runner() (
    package=cargo-nextest-0.9.132-hb17b654_0 sum=a77214b86490ccf69d3f3fe90cdd25fb537d9b55a717b9ba86cc1b7ade0e45a1
    [ "$(uname -m)" = x86_64 ] && mkdir -p "$1" && cd "$1" \
        && curl -fsSL --connect-timeout 20 --speed-time 60 -o package "https://conda.anaconda.org/conda-forge/linux-64/$package.conda" \
        && sha256sum --check --status <<< "$sum  package" \
        && python3 -m zipfile -e package . && zstd -dc "pkg-$package.tar.zst" | tar -x bin
)

# restic and an S3 service. Debian 12's restic is too old, and it has no such service.
install_offsite_tools() {
    local folder=$cache/offsite
    PATH=$folder/bin:$PATH
    if ! [ -x "$folder/bin/minio" ] && has micromamba; then
        micromamba create --quiet --yes --prefix "$folder" --override-channels -c conda-forge \
            restic=0.18.1 minio-server=2025.01.20 || true
    fi
}

has_offsite_tools() { has minio && { echo 0.17.1; restic version | cut -d ' ' -f 2; } | sort -CV; }

has_runner() {
    local found
    read -r _ found _ < <(cargo-nextest --version 2> /dev/null) && printf '%s\n' "$1" "$found" | sort -CV
}

# Unpacks ctdb's lock tester, because installing the package would start its daemon.
has_ping_pong() (
    at=$cache/ctdb
    PATH=$PATH:$at/usr/bin has ping_pong || { mkdir -p "$at" && cd "$at" && apt-get download ctdb && dpkg-deb -x ctdb_*.deb .; }
)

reads_without_waiting() {
    python3 -c 'import os, sys
with open(sys.argv[1], "rb", 0) as file:
    file.read(1)
    os.preadv(file.fileno(), [bytearray(1)], 0, os.RWF_NOWAIT)' "$1"
}

# Prints the filter for the modules of e2e whose files name a program.
users_of() {
    local modules
    modules=$(cd tests/tests/e2e && grep -rlwF -- "$1" . | sed -E 's,^\./,,; s,(/mod)?\.[a-z]+$,,; s,/,::,g' | paste -sd '|')
    echo "binary(e2e) & test(/^($modules)::/)"
}

# `needs WHAT FILTER COMMAND...` prints WHAT and the filter of its tests, unless COMMAND succeeds.
needs() { "${@:3}" > /dev/null 2>&1 || printf '%s\t%s\n' "$1" "$2"; }

# Prints one line for each thing that this machine or user lacks. The argument is a file of the build.
lacks() {
    local program why
    [ -c /dev/fuse ] || modprobe fuse 2> /dev/null || true
    why=$(scripts/check-fuse) || needs "FUSE ($why)" "binary(e2e) - test(/^($mountless)/)" false
    needs root 'test(as_root)' test "$EUID" = 0
    needs namespaces 'test(as_root)' unshare --mount --net --pid --fork ip link set lo up
    for program in "${programs[@]}"; do
        has "${program%%:*}" || needs "the package ${program#*:}" "$(users_of "${program%%:*}")" false
    done
    needs "RWF_NOWAIT on the build's disk, as in overlayfs" 'test(a_loan_delivers_only_verified_bytes)' \
        reads_without_waiting "$1"
    needs "a TMPDIR on a disk" 'test(slow::uncached::)' test "$(stat -fc %T "${TMPDIR:-/tmp}")" != tmpfs
    needs "restic 0.17.1 and minio, or micromamba to fetch them" 'test(/snapshots::(offsite|repository)::/)' has_offsite_tools
    needs "the history of git, as in a shallow clone" 'test(masters::upgrade::)' scripts/earlier-builds --check
    needs "Python 3.11 with venv" 'test(masters::python::)' python3 -c 'import ensurepip, tomllib'
    needs apt 'test(/^publishing::apt_/)' has apt-get
    needs btrfs 'test(as_root::btrfs_)' sh -c 'grep -qw btrfs /proc/filesystems || modprobe btrfs'
    needs autofs 'test(an_automounter_mounts)' sh -c 'grep -qw autofs /proc/filesystems || modprobe autofs4'
    needs "Linux 6.6" 'test(the_birth_time_survives)' sh -c '{ echo 6.6; uname -r; } | sort -CV'
    needs "systemd-analyze 250" 'test(units_are_clean)' systemd-analyze --recursive-errors=one --version
    needs "ping_pong, of the package ctdb" 'test(ping_pong_passes)' has_ping_pong
}

# The tests of e2e that mount nothing.
mountless='(client_cluster|trust::(wire|guard|blocks|identity)|transfer::(operands|mishaps))::|released::released_commands'
mountless+='|packaging::(a_|default_|examples_|install_|units_)|publishing::'
