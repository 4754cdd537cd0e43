//! Executes the container file step by step, and runs its image in namespaces, without an engine.

use super::debian::{Debian, NETWORK, SUITE};
use std::fs;

/// Shell functions for `docker run`, `exec` and `stop`. A container has an overlay of the image,
/// its own address, and a volume that outlives it.
const ENGINE: &str = r#"
    declare -A holders
    mount -t tmpfs tmpfs /run
    connect() { # ROLE NUMBER
        ip netns add $1
        ip link add name to-$1 up master switch type veth peer name eth0 netns $1
        ip -n $1 address add 10.9.0.$2/24 dev eth0
        ip -n $1 link set eth0 up; ip -n $1 link set lo up
    }
    run() { # ROLE VARIABLE=VALUE...
        local layer=$(mktemp -d /run/layer.XXXX)
        mkdir -p $layer/{upper,work,root} $layer/upper$volume volumes/$1
        ip netns exec $1 unshare --uts --pid --kill-child bash -ec "
            hostname $1
            mount -t overlay -o lowerdir=root,upperdir=$layer/upper,workdir=$layer/work image $layer/root
            mount --bind volumes/$1 $layer/root$volume
            enter $layer/root \"\$@\"" - "${@:2}" $entrypoint $1 >> $1.log 2>&1 &
        holders[$1]=$!
    }
    within() { nsenter -t "$(pgrep -P ${holders[$1]})" -m -n -p -r -w env DFS_TIMEOUT=20s "${@:2}"; }
    stop() { kill "$(pgrep -P ${holders[$1]})"; wait ${holders[$1]}; }
    trap 'tail *.log' EXIT
"#;

/// Applies each instruction to the system. Returns the image's settings as shell variables.
fn build(debian: &Debian) -> String {
    let file = fs::read_to_string(debian.folder().join("root/srv/container/Containerfile"));
    let file = file.expect("is in the build context").replace("\\\n", "");
    let mut variables = Vec::new();
    for line in file.lines().filter(|line| !line.starts_with('#')) {
        match line.split_once(' ').expect("has arguments") {
            ("FROM", base) => assert!(base.ends_with(&format!("/debian:{SUITE}-slim")), "{base}"),
            ("COPY", paths) => debian.offline(&format!("cd /srv/container; cp {paths}")),
            ("RUN", command) => debian.online(command),
            ("VOLUME", path) => variables.push(format!("volume={path}")),
            ("EXPOSE", ports) => variables.push(format!("ports=({ports})")),
            ("ENTRYPOINT", list) => {
                let words: Vec<String> = serde_json::from_str(list).expect("is a JSON list");
                variables.push(format!("entrypoint='{}'", words.join(" ")));
            }
            _ => panic!("the test cannot execute: {line}"),
        }
    }
    variables.join("\n")
}

#[test]
#[ignore = "needs a Debian chroot"]
fn containers_form_a_secured_cluster_that_survives_their_replacement() {
    let debian = Debian::fresh();
    let image = build(&debian);
    let scenario = r#"
        connect master 1; connect minion 2; connect mount 3
        run minion; fails wait $!
        grep 'DFS_TOKEN is missing' minion.log

        run master
        eventually test -s master.log
        eventually within master dfs identity list
        for_minion=$(within master dfs invite minion)
        for_mount=$(within master dfs invite client --squash-root=no)
        start_members() {
            run minion DFS_TOKEN="$for_minion"; run mount DFS_TOKEN="$for_mount"
            eventually within master sh -c 'dfs minion list | grep alive'
            eventually within mount grep fuse.dfs /proc/mounts
        }
        start_members
        within mount cp /usr/bin/bash /mnt/dfs/
        within master dfs status --details | tee status
        fails grep ^OPEN status
        [[ $for_minion = *10.9.0.1:${ports[0]}/* ]]
        grep 10.9.0.2:${ports[1]} status
        [ ! -e volumes/master/minion ]
        stop mount; stop minion; stop master

        run master; start_members
        within mount cmp /usr/bin/bash /mnt/dfs/bash
        stop mount; stop minion; stop master
        fails grep -e 'dfs join 10' -e "${for_minion##*/}" -e ERROR *.log"#;
    debian.unshared("--net", &[&image, NETWORK, ENGINE, scenario].concat());
}
