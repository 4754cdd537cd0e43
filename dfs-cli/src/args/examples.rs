//! The examples of `--help` and of all man pages. Each appears with the command that it runs.

/// A command line and its purpose.
pub(crate) type Example = (&'static str, &'static str);

/// `dfs` itself shows only this many examples, from the start of the list.
const INTRODUCTORY: usize = 4;

/// The examples that run a command, such as `dfs minion`, or one of its subcommands.
pub(crate) fn examples_of(invocation: &str) -> impl Iterator<Item = &'static Example> {
    let offered = match invocation {
        "dfs" => &EXAMPLES[..INTRODUCTORY],
        _ => EXAMPLES,
    };
    offered.iter().filter(move |(line, _)| {
        let rest = line.trim_start_matches("sudo ").strip_prefix(invocation);
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(' '))
    })
}

pub(crate) const EXAMPLES: &[Example] = &[
    (
        "dfs up",
        "Start a file system for this user, mounted on ~/dfs.",
    ),
    (
        "sudo dfs init",
        "Create a file system for several machines, and print the command that joins them.",
    ),
    ("dfs status", "Show the cluster's health."),
    (
        "dfs why /mnt/dfs/report.pdf",
        "Explain why a file is blocked.",
    ),
    (
        "dfs status --details",
        "List every master, minion and session.",
    ),
    (
        "sudo dfs identity list",
        "Show each identity's role and rights.",
    ),
    (
        "dfs up --no-mount",
        "Start one for `dfs put` and `dfs get`, where FUSE is missing.",
    ),
    (
        "dfs put report.pdf /projects",
        "Copy a file into a directory.",
    ),
    (
        "dfs put -rT build /cache",
        "Create or update /cache as a copy of the tree.",
    ),
    (
        "sudo dfs put -a /home/ann /homes",
        "Copy a tree with its owners, hard links and ACLs.",
    ),
    ("dfs cat /projects/notes.txt", "Print a file."),
    (
        "dfs get -r /cache .",
        "Copy a tree into the current directory.",
    ),
    ("dfs rm -r /cache", "Remove a tree."),
    ("dfs snapshot list", "List the snapshots."),
    (
        "dfs minion list",
        "Show each minion's state and free space.",
    ),
    (
        "dfs mounts",
        "List this machine's mounts, and their blocked operations.",
    ),
    (
        "sudo dfs mount /mnt/dfs",
        "Mount the file system that this machine has joined.",
    ),
    (
        "dfs down",
        "Stop the file system of dfs up. Its data remains.",
    ),
    (
        "sudo dfs join - --data /disk1/dfs,/disk2/dfs",
        "Join with two disks, and read the token from standard input.",
    ),
    (
        "sudo dfs invite client --below /projects --read-only",
        "Admit a machine that can only read one directory.",
    ),
    (
        "sudo dfs identity set laptop --read-only=no",
        "Allow a client to write.",
    ),
    (
        "sudo dfs invite master",
        "Admit a further master, or one that replaces a lost one.",
    ),
    ("dfs master list", "Show which master leads."),
    (
        "sudo dfs master lead beta",
        "Move the lead to another machine.",
    ),
    ("sudo dfs master remove gamma", "Remove a master for good."),
    (
        "sudo dfs master keep",
        "After a rollback, continue from this machine's state.",
    ),
    ("sudo dfs revoke laptop", "Cut off a lost machine."),
    (
        "sudo dfs authority export /media/safe/dfs-authority",
        "Save the authority for a recovery.",
    ),
    (
        "dfs status --check --json",
        "Report to a monitoring script.",
    ),
    (
        "sudo dfs console",
        "Print the address of a console for a browser.",
    ),
    ("sudo dfs top --json", "Print the activity as JSON lines."),
    (
        "dfs ls --master 10.0.0.1:7400 /projects",
        "List a directory without a mount.",
    ),
    (
        "dfs du /mnt/dfs",
        "Show which directories fill the cluster.",
    ),
    (
        "dfs du /mnt/dfs/scratch --by owner",
        "Show which users fill a directory.",
    ),
    (
        "dfs locate /mnt/dfs/report.pdf",
        "Show the minions that store a file.",
    ),
    ("dfs undo thesis", "Bring back a removed file or directory."),
    (
        "dfs undo report.odt --at 13:20",
        "Put an earlier state of a file beside it.",
    ),
    (
        "dfs history /mnt/dfs/home",
        "List the names that were removed from a directory.",
    ),
    (
        "sudo dfs snapshot space",
        "Find the directories whose old contents take the most space.",
    ),
    (
        "sudo dfs snapshot keep 60m,24h,14d",
        "Keep an hour of minutes, a day of hours and two weeks of days.",
    ),
    (
        "dfs forget /mnt/dfs/data/old",
        "Free the space of a removed directory.",
    ),
    (
        "sudo dfs check --quick",
        "Find missing replicas without reading data.",
    ),
    (
        "sudo dfs check --repair",
        "Verify all data, and repair the faults.",
    ),
    (
        "sudo dfs quota set /mnt/dfs/projects --bytes 100GiB",
        "Limit a directory tree.",
    ),
    (
        "sudo dfs policy set /mnt/dfs/scratch --copies 1",
        "Store temporary files only once.",
    ),
    (
        "sudo dfs minion drain 3 --wait",
        "Move all replicas off minion 3.",
    ),
    (
        "sudo dfs minion remove 3",
        "Remove minion 3 once it is drained and stopped.",
    ),
    (
        "sudo dfs backup /var/backups/dfs-metadata",
        "Save the metadata while the cluster runs.",
    ),
    (
        "sudo dfs restore /var/backups/dfs-metadata --data /srv/master --authority /root/dfs-authority",
        "Create a new data folder for the master.",
    ),
    (
        "sudo dfs backup /var/backups/dfs --every 6h",
        "Back up now and four times a day.",
    ),
    (
        "sudo dfs reload",
        "Move all mounts of this machine to the installed program.",
    ),
    (
        "dfs sync /mnt/dfs",
        "Make all changes durable, before a script removes their source.",
    ),
    ("dfs conflicts", "List your files that were set aside."),
    (
        "dfs conflicts take /mnt/dfs/dfs-conflicts/laptop-1000",
        "Move files that were set aside to their places, where these are free.",
    ),
    (
        "dfs conflicts discard /mnt/dfs/dfs-conflicts/laptop-1000",
        "Remove files that were set aside.",
    ),
    (
        "sudo dfs kubernetes --image registry.example/dfs:0.7.0",
        "Print the driver's manifests.",
    ),
    (
        "sudo dfs volumes enable",
        "Let containers use `driver: dfs`.",
    ),
    ("sudo dfs volumes disable", "Stop offering that driver."),
    (
        "sudo dfs volumes list",
        "Show which machine has each volume.",
    ),
    (
        "sudo dfs volumes take shop_db",
        "Move a volume to this machine.",
    ),
    (
        "sudo dfs volumes set uploads shared=true",
        "Let all machines write to a volume.",
    ),
    (
        "sudo dfs volumes restore shop_db --at 13:20",
        "Roll a stopped volume back.",
    ),
    (
        "sudo dfs volumes import shop_db -o size=20GiB",
        "Copy a stopped local volume into dfs.",
    ),
    (
        "sudo dfs init --copies 2",
        "Begin a cluster of two servers and a witness.",
    ),
    ("dfs machine list", "Show each machine's state."),
    (
        "sudo dfs machine reboot",
        "Reboot this machine once the cluster can spare it.",
    ),
    (
        "sudo dfs machine run -- apt install -y ./dfs.deb",
        "Upgrade this machine once the cluster can spare it.",
    ),
    (
        "dfs machine can-stop store3",
        "Ask whether a machine could be stopped now.",
    ),
    (
        "sudo dfs snapshot create before-upgrade",
        "Take a snapshot that stays.",
    ),
    (
        "sudo dfs snapshot remove before-upgrade",
        "Let a named snapshot expire.",
    ),
    (
        "dfs diff thesis --from 9:00",
        "List the changes since nine o'clock.",
    ),
    (
        "dfs clone data data-copy",
        "Copy a tree without copying its data.",
    ),
    (
        "sudo dfs mount --at before-upgrade /mnt/old",
        "Mount a snapshot.",
    ),
    (
        "sudo dfs offsite init /media/backup/dfs --key /media/usb/dfs.key",
        "Back up all files each day.",
    ),
    (
        "sudo dfs offsite join dfs.key",
        "Let a second machine stand in.",
    ),
    ("sudo dfs offsite run", "Back up now."),
    ("dfs offsite list dfs.key", "List the backups."),
    ("sudo dfs offsite check --all", "Verify all backups."),
    (
        "sudo dfs offsite restore dfs.key /mnt/dfs",
        "Restore onto a new cluster.",
    ),
    ("sudo dfs offsite stop", "End the backups."),
    ("sudo dfs mounts --all", "Show the mounts of all machines."),
    ("dfs disk list", "Show each disk's state and free space."),
    (
        "sudo dfs disk add /disk3/dfs --replace /disk2/dfs",
        "Move a disk's blocks to its successor.",
    ),
    ("sudo dfs disk drain /disk2/dfs --wait", "Empty a disk."),
    ("sudo dfs disk undrain /disk2/dfs", "Cancel a disk's drain."),
    (
        "sudo dfs machine away store3 --for 2h",
        "Prepare a longer maintenance.",
    ),
    ("sudo dfs machine back store3", "Cancel a maintenance."),
    (
        "sudo dfs machine retire store3",
        "Take a machine out of the cluster.",
    ),
    ("sudo dfs disk add /disk2/dfs", "Use a second disk."),
    ("sudo dfs disk remove /disk2/dfs", "Stop using a disk."),
    ("sudo dfs events -n 200", "Show the last 200 events."),
    (
        "sudo dfs invite --machines 20 --for 7d",
        "Print one line for twenty machines.",
    ),
    (
        "dfs mount /mnt/dfs --master 10.0.0.1:7400 -o ro",
        "Mount read-only.",
    ),
    ("sudo dfs mount alpha:/home /home", "Mount a subdirectory."),
    (
        "dfs umount /mnt/dfs --grace 30s",
        "Give programs 30 s to leave, then detach.",
    ),
    ("dfs bench /mnt/dfs", "Measure a mount."),
    (
        "dfs bench /var/tmp --time 10s",
        "Measure a local disk for comparison.",
    ),
    (
        "dfs completions bash > ~/.dfs.bash",
        "For bash; load the file from ~/.bashrc.",
    ),
    (
        "dfs completions zsh > ~/.dfs.zsh",
        "For zsh; load the file from ~/.zshrc, after compinit.",
    ),
    (
        "dfs completions fish > ~/.dfs.fish",
        "For fish; load the file from ~/.config/fish/config.fish.",
    ),
    ("dfs up --metrics", "Also serve the status page."),
    (
        "dfs up --masters 3",
        "Try a group of masters on one machine.",
    ),
    (
        "dfs up ~/scratch --data /disk/scratch --minions 5 --copies 2",
        "Start a second file system, on another disk.",
    ),
    (
        "dfs stat /mnt/dfs/report.pdf",
        "Show a file's attributes as the master has them.",
    ),
    (
        "sudo dfs audit",
        "List the joins, revocations and changes of rights.",
    ),
    (
        "sudo dfs identity confirm --all",
        "Readmit all machines after a restore.",
    ),
    (
        "sudo dfs identity add client builder --below /builds",
        "Admit a client that an external issuer certifies.",
    ),
    (
        "sudo dfs authority renew",
        "Replace the authority while the cluster runs.",
    ),
    (
        "sudo dfs authority status",
        "Show the progress of a renewal.",
    ),
    (
        "sudo dfs authority issuer /root/dfs-issuer",
        "Make a CA for Vault or cert-manager.",
    ),
    (
        "sudo dfs snapshot floor 100GiB",
        "Protect that much old content from eviction.",
    ),
    (
        "sudo dfs quota set /mnt/dfs/projects --each --bytes 50GiB --inodes 1000000",
        "Give each subdirectory a quota.",
    ),
    (
        "dfs quota show /mnt/dfs/projects/web",
        "Show the quotas that limit a path.",
    ),
    (
        "sudo dfs quota list --above 90 --json",
        "List the nearly full quotas for a script.",
    ),
    (
        "sudo dfs quota remove /mnt/dfs/projects",
        "Lift a directory's limits.",
    ),
    (
        "dfs policy show /mnt/dfs/scratch/job",
        "Show the policy that applies to a path.",
    ),
    (
        "sudo dfs policy list",
        "List the directories with a policy.",
    ),
    (
        "sudo dfs policy remove /mnt/dfs/scratch",
        "Return to the parent's policy.",
    ),
    (
        "dfs cold show",
        "Show the coded data and the space that it saves.",
    ),
    (
        "sudo dfs cold after 30d",
        "Code the files that have not changed for a month.",
    ),
    (
        "sudo dfs cold rack-losses 1",
        "Allow wider stripes that survive the loss of one rack.",
    ),
    ("sudo dfs minion undrain 3", "Return minion 3 to service."),
    (
        "dfs-master --check-config /etc/dfs/master.toml",
        "Check the settings before a restart.",
    ),
    (
        "dfs-master recover --from 10.0.0.2:7500 --data /srv/master",
        "Rebuild a lost master. A secured file system also needs --authority.",
    ),
    (
        "dfs-minion --master 10.0.0.1:7400 --listen 0.0.0.0:7500",
        "Store blocks for a master on another machine.",
    ),
    (
        "dfs-fuse /mnt/dfs --master 10.0.0.1:7400",
        "Mount, and stay in the foreground.",
    ),
];
