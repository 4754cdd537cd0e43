//! Tests named snapshots, `.snapshot`, `mount --at`, `dfs diff`, `dfs clone` and `dfs offsite` on machines.

mod clones;
mod guides;
mod named;
mod offsite;
mod reading;
mod repository;

use dfs_tests::cluster::Machine;

/// Fills `mnt/dfs/all` with a bit of everything.
const EVERYTHING: &str = r#"mkdir -p mnt/dfs/all; cd mnt/dfs/all; mkdir -p deep/er empty 'odd name ü'
    echo inline > small; seq 700000 > large; : > none; ln large deep/link; ln -s ../small deep/symlink; mkfifo fifo
    echo x > "$(printf 'new\nline\377')"; seq 9000 | dd of=sparse bs=1M seek=300 status=none; mknod null c 1 3
    setfattr -n user.tag -v value small; setfacl -m u:11:r small; setfacl -d -m g:50:rx deep; chown 11:50 deep/er
    for n in $(seq 60); do seq $((n * 100)) > deep/er/$n; done; touch -d '2001-02-03 04:05:06.789' small; cd ../../.."#;

/// Names, kinds, modes, owners, links, sizes, times, targets, extended attributes, ACLs and contents.
fn manifest(machine: &Machine, directory: &str) -> String {
    machine.ok(&format!(
        "cd {directory}; {{ find . -type d -printf '%P|%m|%U:%G|%T@\\n'; find . ! -type d -printf '%P|%y|%m|%U:%G|%n|%s|%T@|%l\\n'
         find . -type f -size -99M -exec cksum {{}} +; find . -type f -size +99M -exec tail -c 99999 {{}} + | cksum
         find . -exec getfattr -h -d -m - {{}} + | paste -s | sed 's/# file/\\n/g; s/\\t//g'; }} | cat -v | sort"
    ))
}

/// Runs `dfs` and other programs as a user. The build's folder may be closed to it.
const AS: &str = "as() { setpriv --reuid $1 --regid $1 --groups 50 \"${@:2}\"; }";
