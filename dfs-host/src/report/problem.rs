//! Every kind of alarm and note, with its subject, text, remedy and weight.
//!
//! Status, page, metrics, events and notifications derive from [`Problem::alarm`]. A remedy's command
//! stands in backticks, works as printed, and names one target. Every remedy has one, unless no action is
//! needed. Kinds are released names.

use super::{
    advice::{self, INVITE},
    text::{count, shell_word, span, titled},
};
use crate::{boot::unit_of, settings::show_bytes};
use dfs_proto::{
    id::MinionId,
    mount::Starter,
    service::{Alarm, AlarmLabel},
};

macro_rules! problems {
    ($($name:ident $constant:ident $kind:literal { $($field:ident: $type:ty),* } => $wording:expr;)+) => {
        /// A finding that needs an operator's attention. docs/reference/alarms.md explains each.
        #[derive(Clone, PartialEq, Eq, Debug)]
        #[expect(missing_docs, reason = "each variant's text describes it")]
        pub enum Problem {
            $($name { $($field: $type),* }),+
        }

        /// The values of [`AlarmLabel::kind`].
        #[expect(missing_docs, reason = "each is the kind of a problem")]
        pub mod kind {
            $(pub const $constant: &str = $kind;)+
            pub const ALL: &[&str] = &[$($kind),+];
        }

        impl Problem {
            /// The text with its label.
            pub fn alarm(self) -> Alarm {
                let (kind, Wording(mut alarm)) = match self {
                    $(Problem::$name { $($field),* } => ($kind, $wording)),+
                };
                alarm.label.kind = kind.to_owned();
                alarm
            }

            /// One problem of each kind. The variants 0 to 3 reach every wording.
            #[cfg(test)]
            fn examples(variant: u8) -> Vec<Problem> {
                vec![$(Problem::$name { $($field: tests::Example::example(variant)),* }),+]
            }
        }
    };
}

struct Wording(Alarm);

fn say(what: impl Into<String>, remedy: impl Into<String>) -> Wording {
    let (what, remedy, label) = (what.into(), remedy.into(), AlarmLabel::default());
    Wording(Alarm {
        what,
        remedy,
        label,
    })
}

impl Wording {
    fn about(mut self, subject: impl ToString) -> Wording {
        self.0.label.subject = subject.to_string();
        self
    }

    fn about_mount(self, host: &str, point: &str) -> Wording {
        self.about(format!("{host}:{point}")).private()
    }

    fn failure(mut self) -> Wording {
        self.0.label.is_failure = true;
        self
    }

    fn private(mut self) -> Wording {
        self.0.label.is_private = true;
        self
    }

    fn clause(mut self, clause: String) -> Wording {
        self.0.label.clause = Some(clause);
        self
    }
}

/// Completes "run ...".
fn clear(host: &str) -> String {
    format!(
        "`sudo dfs mounts --clear {}` on a master's machine",
        shell_word(host)
    )
}

/// Completes "run ...".
fn enlarge(volume: &str, size: u64) -> String {
    let mebibytes = size.div_ceil(1 << 20).saturating_mul(2);
    let volume = shell_word(volume);
    format!("`sudo dfs quota set {volume} --bytes {mebibytes}MiB` on a master's machine")
}

fn start(starter: Starter, point: &str) -> String {
    match starter {
        Starter::Unit => format!(
            "sudo systemctl start {}",
            shell_word(unit_of(point.as_ref()))
        ),
        Starter::Fstab => format!("sudo mount {}", shell_word(point)),
    }
}

problems! {
    AuthorityMissing AUTHORITY_MISSING "authority_missing" { folder: String } => say(
        format!("The authority is missing from {folder}: the master refuses all other machines."),
        format!("Put it back and restart the master with {}, or run `sudo dfs init` for a new one and join every machine again.", advice::restart("master")),
    ).failure();
    AuthorityUnexported AUTHORITY_UNEXPORTED "authority_unexported" { host: String } => say(
        "The authority has no current export: if the master is lost, every machine must join again.",
        format!("Run `sudo dfs authority export dfs-authority` on {host}, and move that file elsewhere."),
    );
    IdentitiesUnconfirmed IDENTITIES_UNCONFIRMED "identities_unconfirmed" { number: usize } => say(
        format!("Identities from the backup are unconfirmed and refused: {number}."),
        "Review `dfs identity list`, repeat revocations made since the backup, then run `dfs identity confirm --all`.",
    );
    PeerRefused PEER_REFUSED "peer_refused" { peer: String, why: String } => say(
        format!("The master refused {peer} within the last minute: {why}."),
        format!("If this repeats, stop that machine's daemons or invite it. For all refused peers, see {}.", advice::log("master")),
    ).private();

    NoLeader NO_LEADER "no_leader" { host: String, margin: String } => say(
        format!("{} reaches no leader: {margin}.", titled("Master", &host)),
        format!("Start the silent masters with {}, or repair their network.", advice::start("master")),
    ).failure();
    MastersSilent MASTERS_SILENT "masters_silent" { answering: usize, voters: usize, silent: String, margin: String } => say(
        format!("Masters answering: {answering} of {voters}; {silent}; {margin}."),
        format!("Start that master with {}. If its machine is lost, run `sudo dfs invite all` on another master, and paste that line on a new machine.", advice::start("master")),
    ).clause(format!("{answering} of {voters} masters answer: {silent}; {margin}"));
    MasterBehind MASTER_BEHIND "master_behind" { name: String, why: String, margin: String } => say(
        format!("A master lags: {name} {why}; {margin}."),
        "Watch its progress with `dfs master list`, and stop no other master meanwhile. If it does not gain, give it more room, or a faster disk or link.",
    ).clause(format!("{} {why}; {margin}", titled("master", &name))).about(name);
    TwoVoters TWO_VOTERS "two_voters" {} => say(
        "Two masters vote, so the loss of either stops the file system.",
        format!("Run `sudo dfs invite all`, and paste that line on a third machine. {}", advice::MORE_MASTERS),
    );
    SpareUnreachable SPARE_UNREACHABLE "spare_unreachable" { name: String, address: String } => say(
        format!("The new {} cannot be reached at {address}.", titled("master", &name)),
        "Check with `sudo ss -ltnp` there that it listens. Then check its `listen` and `advertise`, and the firewall.",
    ).about(name);
    MasterTooOld MASTER_TOO_OLD "master_too_old" { name: String } => say(
        format!("{} {}.", titled("Master", &name), dfs_proto::wire::too_old()),
        format!("Stop it, install this build there, and start it with {}.", advice::start("master")),
    ).about(name);
    LearnerSilent LEARNER_SILENT "learner_silent" { name: String } => say(
        format!("{} is silent, and has no vote.", titled("Master", &name)),
        format!("Start it with {}, or run `sudo dfs master remove {}`.", advice::start("master"), shell_word(&name)),
    ).about(name);
    VotersShareHost VOTERS_SHARE_HOST "voters_share_host" { address: String } => say(
        format!("Several masters vote on {address}, and would be lost together."),
        "Add a master on another machine with `sudo dfs invite master`, then remove one of these.",
    ).about(address);
    MasterDiskSlow MASTER_DISK_SLOW "master_disk_slow" { name: String, sync_ms: u64 } => say(
        format!("The disk of {} takes {} for a sync.", titled("master", &name), span(sync_ms)),
        "Check that disk with `sudo dmesg` there, or move the master's data to a disk of its own.",
    ).about(name);
    MasterDiskFull MASTER_DISK_FULL "master_disk_full" { name: String } => say(
        format!("The disk of {} is full.", titled("master", &name)),
        "Make space on the disk with that master's data; `df -h` there shows it. Or remove files, and pass each path to `sudo dfs forget`.",
    ).about(name);
    TablesDiffer TABLES_DIFFER "tables_differ" { name: String } => say(
        format!("The tables of {} differ from the leader's.", titled("master", &name)),
        format!("Start all masters with {}: the minority then fetches the majority's tables.", advice::start("master")),
    ).about(name);
    SettingsDiffer SETTINGS_DIFFER "settings_differ" { name: String, keys: String } => say(
        format!("{} and the leader differ in {keys}.", titled("Master", &name)),
        format!("Make master.toml equal on all masters, and restart one at a time with {}.", advice::restart("master")),
    ).about(name);
    ClocksDiffer CLOCKS_DIFFER "clocks_differ" { name: String, gap_ms: u64 } => say(
        format!("The clocks of {} and the leader are {} apart.", titled("master", &name), span(gap_ms)),
        "Run an NTP client on all masters, as with `sudo timedatectl set-ntp true`.",
    ).about(name);
    ClockBehind CLOCK_BEHIND "clock_behind" { name: String, gap_ms: u64 } => say(
        format!("The clock of {} is {} behind earlier changes: it is wrong now, or a clock was wrong then.", titled("master", &name), span(gap_ms)),
        "Run `sudo timedatectl set-ntp true` there. If the clock is right, this note ends by itself.",
    ).about(name);
    LocalClockDiffers LOCAL_CLOCK_DIFFERS "local_clock_differs" { gap_ms: u64 } => say(
        format!("The clocks of the master and this machine are {} apart. File times come from the master's.", span(gap_ms)),
        "Run an NTP client on both, as with `sudo timedatectl set-ntp true`.",
    );
    LeaderUnreachable LEADER_UNREACHABLE "leader_unreachable" { name: String, callers: String } => say(
        format!("The leader {name} cannot be reached by: {callers}."),
        "Check the firewall, the network, and its MTU with `ip link`. Another master relays their calls meanwhile.",
    ).about(name);
    FollowerUnreachable FOLLOWER_UNREACHABLE "follower_unreachable" { address: String, callers: String } => say(
        format!("The master at {address} cannot be reached by: {callers}."),
        "Check the firewall, the MTU with `ip link`, and that master's `advertise`.",
    ).about(address);
    LinkSilent LINK_SILENT "link_silent" { from: String, to: String, address: String } => say(
        format!("{} cannot reach {} at {address}, although {to} runs.", titled("Master", &from), titled("master", &to)),
        format!("Check the firewalls of both, as with `sudo nft list ruleset`, and the network between {from} and {to}."),
    ).about(format!("{from} {to}"));
    LinkDropsLarge LINK_DROPS_LARGE "link_drops_large" { from: String, to: String } => say(
        format!("Large packets from {from} to {to} are lost, while small ones arrive."),
        format!("Check the MTU of {from}, of {to}, and of the switches and tunnels between them; `ip link` shows a machine's."),
    ).about(format!("{from} {to}"));
    MasterKept MASTER_KEPT "master_kept" { name: String } => say(
        format!("Only {} votes since `dfs master keep`.", titled("master", &name)),
        format!("Start the other masters with {}, or add new ones with `sudo dfs invite master`.", advice::start("master")),
    );
    MasterCloned MASTER_CLONED "master_cloned" { name: String, address: String } => say(
        format!("A clone of {} runs at {address}, and is refused.", titled("master", &name)),
        "Switch the clone off, or run `sudo systemctl disable --now dfs-master` on it. If it replaces a lost original, reboot it.",
    ).about(address);
    LogsLost LOGS_LOST "logs_lost" { newest: String } => say(
        "Too few masters still have their logs: one or more were emptied or put back to an earlier state.",
        format!("Start any master that is off with {}. If none is, run on {newest}: sudo dfs master keep", advice::start("master")),
    ).failure();
    RolledBack ROLLED_BACK "rolled_back" { behind: Option<String>, holder: String, newer: Option<String>, newest: String } => say(
        match behind {
            None => format!("Masters were put back to an earlier state, and have continued without changes that {holder} knows."),
            Some(own) => format!("{} lacks changes that {holder} knows: it was off, or put back to an earlier state.", titled("Master", &own)),
        },
        match newer {
            Some(machine) => format!("To keep those changes, and lose the ones since the rollback, run on {machine}: sudo dfs master keep"),
            None => format!("Start the masters that are off with {}. Only if none has those changes, give them up on {newest}: sudo dfs master keep", advice::start("master")),
        },
    ).failure();

    ReadOnly READ_ONLY "read_only" { is_group: bool } => match is_group {
        true => say(
            "Too few masters have disk space: the file system is read-only.",
            "Make space on the full masters; `df -h` there shows their disks. Or remove files, and pass each path to `sudo dfs forget`.",
        ),
        false => say(
            "The disk of the master is full: the file system is read-only.",
            "Delete files and pass each path to `sudo dfs forget`, or make space on the disk with the master's data; `df -h` there shows it.",
        ),
    }.failure();
    MasterFilling MASTER_FILLING "master_filling" { name: String, bytes: u64 } => say(
        format!("The disk of {} is over 80 % full: its metadata can grow by {}.", titled("master", &name), show_bytes(bytes)),
        "Enlarge that disk or make space on it. Or remove files, and pass each path to `sudo dfs forget`.",
    );
    ReserveUsed RESERVE_USED "reserve_used" {} => say(
        "The reserve on the master's disk has been used.",
        "Make space on the disk with the master's data; `df -h` there shows it.",
    );
    CheckpointFailed CHECKPOINT_FAILED "checkpoint_failed" { why: String } => say(
        format!("The master could not write its tables: {why}."),
        "Check the disk with the master's data, with `df -h` and `sudo dmesg` there; nothing is lost yet.",
    );
    SnapshotsPaused SNAPSHOTS_PAUSED "snapshots_paused" {} => say(
        "A master's disk is nearly full: no snapshots are taken, so new changes cannot be undone.",
        "Make space on that disk; `df -h` there shows it. Or remove files, and pass each path to `sudo dfs forget`.",
    );
    SnapshotHoldsSpace SNAPSHOT_HOLDS_SPACE "snapshot_holds_space" { name: String, bytes: u64 } => say(
        format!("Space is short, and the snapshot {name} holds {} that never give way.", show_bytes(bytes)),
        format!("Add disks, or run `sudo dfs snapshot remove -- {}`.", shell_word(&name)),
    ).about(name);
    MasterUnconfirmed MASTER_UNCONFIRMED "master_unconfirmed" { lost: Option<MinionId> } => say(
        "No minion of another machine has reached this master: changes wait.",
        format!(
            "If another master has replaced this one, stop this one. Otherwise start such a minion with {}{}.",
            advice::start("minion"),
            lost.map(|minion| format!(", or remove each lost one, as with `sudo dfs minion remove {minion}`")).unwrap_or_default(),
        ),
    ).failure();
    StandbysMissing STANDBYS_MISSING "standbys_missing" { number: usize } => say(
        format!(
            "{number} of the minions that should keep a copy of the master's log {} none.",
            if number == 1 { "has" } else { "have" },
        ),
        format!("On the minions, check the free space with `df -h`, and see {}.", advice::log("minion")),
    );
    StandbyBehind STANDBY_BEHIND "standby_behind" {} => say(
        "No minion has a current copy of the master's log: the loss of its disk would lose synced changes.",
        format!("Start any silent minion with {}. If none is, check the minions' disks with `sudo dmesg` there.", advice::start("minion")),
    );
    StandbyNewer STANDBY_NEWER "standby_newer" { minion: MinionId } => say(
        format!("The standby copy of minion {minion} has changes that this master lacks."),
        format!(
            "To discard that copy, stop the minion with `sudo systemctl stop dfs-minion` (or `dfs down`), remove keepsake/ \
             from its data, and start it with {}. To return to it and lose all later changes, run \
             `dfs-master recover` from that minion alone, with --discard-newer.",
            advice::start("minion"),
        ),
    ).about(minion);
    BackupLate BACKUP_LATE "backup_late" { age_ms: u64 } => say(
        format!("The last scheduled backup is {} old.", span(age_ms)),
        "See `journalctl -u dfs-backup` on the machine that makes them, or end the schedule with `sudo dfs backup --unschedule`.",
    );
    BackupIncomplete BACKUP_INCOMPLETE "backup_incomplete" { number: u64 } => say(
        format!("The newest backup of the masters needs {} that no minion can read, so its restore would lose files.", count(number, "block")),
        "Bring back any missing minion, or make a new backup with `sudo dfs backup FOLDER`.",
    );
    OffsiteLate OFFSITE_LATE "offsite_late" { age_ms: u64, has_one: bool } => say(
        match has_one {
            true => format!("The last complete off-site backup is {} old.", span(age_ms)),
            false => format!("No off-site backup is complete {} after the setup.", span(age_ms)),
        },
        "Unless the status shows a running backup, run `sudo dfs offsite run` on a machine with the key, and check its timer. To end the backups, run `sudo dfs offsite stop`.",
    );
    OffsiteFailed OFFSITE_FAILED "offsite_failed" { host: String, why: String } => say(
        format!("The last off-site backup has failed on {host}: {why}."),
        format!("See `journalctl -u dfs-offsite` on {host}. After the repair, run `sudo dfs offsite run` there."),
    );
    OffsiteDamaged OFFSITE_DAMAGED "offsite_damaged" {} => say(
        "A check has found damage in the off-site repository.",
        "Run `sudo dfs offsite check --all` on a machine with the key, and follow its advice.",
    );
    NotificationFailed NOTIFICATION_FAILED "notification_failed" { host: String, why: String } => say(
        format!("The program of `on-alarm` fails on {host}: {why}."),
        format!("See {} there, and repair the program. It runs again every 30 s.", advice::log("master")),
    );

    TooFewMinions TOO_FEW_MINIONS "too_few_minions" { alive: usize, all: usize, least: usize } => match all {
        0 => say("There are no minions: no bytes can be stored.", format!("Start dfs-minion on at least one machine with {}.", advice::start("minion"))),
        _ => say(format!("{alive} of {all} minions are alive, {least} are needed to write."), format!("Start the missing minions with {}.", advice::start("minion"))),
    }.failure();
    PolicyUnmet POLICY_UNMET "policy_unmet" { directories: usize } => say(
        format!("Writes wait below {directories} director{}, whose policy needs more minions than are alive.", if directories == 1 { "y" } else { "ies" }),
        format!("`dfs policy list` says which. Start the missing minions with {}, or set a lower --copies-min.", advice::start("minion")),
    ).failure();
    MinionSilent MINION_SILENT "minion_silent" { minion: MinionId, host: String } => say(
        format!("Minion {minion} on {host} has been silent for some seconds."),
        format!("Check that it is running and reachable. If it has stopped, run {} on {host}.", advice::start("minion")),
    ).about(minion);
    MinionDead MINION_DEAD "minion_dead" { minion: MinionId, host: String, is_machine_down: bool } => say(
        format!("Minion {minion} on {host} is dead."),
        match is_machine_down {
            true => format!("Start it on {host} with {}. If its machine is lost, run `sudo dfs machine retire {}` on a master's machine.", advice::start("minion"), shell_word(&host)),
            false => format!("Start it on {host} with {}. If it is lost, run `sudo dfs minion remove {minion}` on a master's machine.", advice::start("minion")),
        },
    ).about(minion);
    MinionUnreachable MINION_UNREACHABLE "minion_unreachable" { minion: MinionId, host: String, from: String, why: String, is_local: bool } => say(
        format!("Minion {minion} on {host} is unreachable from {from}: {why}."),
        match is_local {
            true => format!("Start the minion with {}.", advice::start("minion")),
            false => "Check with `sudo ss -ltnp` there that the minion listens. Then check its `listen` and `advertise`, and the firewall.".to_owned(),
        },
    ).about(minion);
    ScrubLate SCRUB_LATE "scrub_late" { minion: MinionId, host: String, days: u64 } => say(
        format!("Minion {minion} on {host} is {days} d behind with scrubbing: bit rot may go unnoticed."),
        format!("It catches up by itself. If it does not, raise its `scrub-period` or any `background-rate`, and restart it with {}.", advice::restart("minion")),
    ).about(minion);
    DiskFailed DISK_FAILED "disk_failed" { minion: MinionId, host: String, path: String, why: String, is_last: bool, waits: bool } => say(
        format!("Disk {path} of minion {minion} on {host} is out of service: {why}."),
        format!(
            "{} On {host}, unmount it, mount the repaired or a new disk there, and run `sudo dfs disk add {}`.{}",
            if waits { "The repair waits for a disk." } else { "Its blocks are copied from other minions." },
            shell_word(&path),
            if is_last { String::new() } else { format!(" Without a replacement, run `sudo dfs disk remove {}`.", shell_word(&path)) },
        ),
    ).about(format!("{minion}:{path}"));
    DiskFull DISK_FULL "disk_full" { minion: MinionId, host: String, path: String } => say(
        format!("Disk {path} of minion {minion} on {host} is full."),
        format!("Delete files, or add disks or minions: pass a new disk to `sudo dfs disk add`, or run {INVITE}."),
    ).about(format!("{minion}:{path}"));
    DiskHangs DISK_HANGS "disk_hangs" { minion: MinionId, host: String, paths: String, waited_ms: u64 } => say(
        format!("Disk {paths} of minion {minion} on {host} has not finished a write for {}.", span(waited_ms)),
        "Check that disk with `sudo dmesg` there, and whether a backup has frozen its file system.",
    ).about(minion);
    DiskSlow DISK_SLOW "disk_slow" { minion: MinionId, host: String, path: String } => say(
        format!("Disk {path} of minion {minion} on {host} is over ten times slower than the others there, and gets no new blocks."),
        format!("Check it with `sudo dmesg` on {host}. If it stays slow, empty it there with `sudo dfs disk drain {}`.", shell_word(&path)),
    ).about(format!("{minion}:{path}"));
    DiskStarting DISK_STARTING "disk_starting" { minion: MinionId, host: String, path: String } => say(
        format!("Minion {minion} on {host} is still finding the blocks of disk {path}."),
        "No action is needed while its replicas grow in `dfs disk list`. Otherwise check that disk with `sudo dmesg` there.",
    ).about(format!("{minion}:{path}"));
    DrainWaits DRAIN_WAITS "drain_waits" { subject: String, drained: String, why: String, cure: String, undo: String } => say(
        format!("The drain of {drained} waits: {why}."),
        format!("To continue, {cure}. To cancel it, run `sudo dfs {undo}`."),
    ).about(subject);

    ReplicasDamaged REPLICAS_DAMAGED "replicas_damaged" { number: u64 } => say(
        format!("Reads avoid {}.", count(number, "damaged replica")),
        format!("Check the disks of the minions that reported them: see `sudo dmesg` and {} there.", advice::log("minion")),
    );
    StripeDiffers STRIPE_DIFFERS "stripe_differs" { encoder: MinionId, verifier: MinionId } => say(
        format!("A stripe that minion {encoder} has encoded differs from the data of minion {verifier}, and was discarded."),
        "No data has changed. Test the memory of both machines, as with `sudo memtester 1G 1`; the alarm ends after a day without another case.",
    ).about(encoder);
    StripesCramped STRIPES_CRAMPED "stripes_cramped" { number: u64 } => say(
        format!("The disks are too full to restore the parity of {} without the missing minion.", count(number, "cold block")),
        format!("Start that minion with {}, add another one, or delete files.", advice::start("minion")),
    );
    BlocksUnreadable BLOCKS_UNREADABLE "blocks_unreadable" { number: u64 } => say(
        format!("No live minion has a copy of {}.", count(number, "block")),
        format!("Start the minions that have them with {}, or return their disks. If those are lost, remove the files that `sudo dfs check --quick` lists.", advice::start("minion")),
    ).failure();
    PastUnreadable PAST_UNREADABLE "past_unreadable" { number: u64, path: Option<Vec<u8>>, master: String } => say(
        format!("No live minion has a copy of {} with old contents: an undo would return them unreadable.", count(number, "block")),
        match path {
            Some(path) => format!(
                "Start their minion. Only if it is lost for good, run `sudo dfs forget --master {} {}` on a master's machine.",
                shell_word(master),
                shell_word(<std::ffi::OsStr as std::os::unix::ffi::OsStrExt>::from_bytes(&path)),
            ),
            None => "No action is needed. They expire with their snapshots.".to_owned(),
        },
    ).private();
    BlocksUnsealed BLOCKS_UNSEALED "blocks_unsealed" { number: u64 } => say(
        format!("{} without a writer cannot be sealed until the minions respond.", count(number, "block")),
        format!("Start the missing minions with {}.", advice::start("minion")),
    );
    ReplayWaits REPLAY_WAITS "replay_waits" { host: String } => say(
        format!("No minion with the last commits of a mount on {host} answers: its open files and its volumes wait."),
        format!("Start one of the silent minions with {}. If all are lost for good, remove them.", advice::start("minion")),
    ).about(host).failure();
    BlocksSpared BLOCKS_SPARED "blocks_spared" { number: u64 } => say(
        format!("The minions spare {} of blocks that are unknown since the recovery.", count(number, "replica")),
        "No action is needed. They may hold the last writes before it, and are dropped after `spare-unknown-for`.",
    );
    FewCopies FEW_COPIES "few_copies" { possible: u32, wanted: u32, minions: usize, draining: Option<MinionId> } => match possible {
        1 => say(
            "New blocks get a single copy: a failed disk loses them.",
            format!("Add minions with {INVITE}, or ask for more copies with --copies."),
        ),
        _ => say(format!("New blocks get {possible} copies instead of {wanted}."), match (draining, minions) {
            (Some(minion), _) => format!("Add minions, or end a drain with `sudo dfs minion undrain {minion}`."),
            (None, 2) => "Add a third machine: run `sudo dfs invite all`, and paste that line there. In a cluster of `dfs up`, pass a higher --minions instead.".to_owned(),
            (None, _) => format!("Add minions with {INVITE}."),
        }),
    };
    OneCopyMeanwhile ONE_COPY_MEANWHILE "one_copy_meanwhile" {} => say(
        "Only one minion stores, so new data has one copy until a second is back.",
        format!("Start the other minion with {}, or replace its failed disk. The second copies then follow by themselves.", advice::start("minion")),
    );

    VolumeFull VOLUME_FULL "volume_full" { name: String, path: String, size: u64 } => say(
        format!("The volume {name} is full, so its programs cannot write."),
        format!("Delete files in it, or run {}.", enlarge(&path, size)),
    ).about(name).private();
    VolumeFilling VOLUME_FILLING "volume_filling" { name: String, path: String, size: u64 } => say(
        format!("The volume {name} is over 90 % full."),
        format!("Delete files in it, or run {}.", enlarge(&path, size)),
    ).about(name).private();
    VolumePastCut VOLUME_PAST_CUT "volume_past_cut" { name: String, path: String } => say(
        format!("The oldest snapshots no longer have the volume {name}."),
        format!("No action is needed. The past of {path} may take twice its size, and less on full disks; `dfs volumes list` shows how far it reaches."),
    ).about(name).private();

    Conflicts CONFLICTS "conflicts" { folders: String } => say(
        "Late changes could not be applied, and were set aside.",
        format!("{folders} Run `dfs conflicts` in that folder, then take or discard each file."),
    ).private();
    ChangesSaved CHANGES_SAVED "changes_saved" { file: String, paths: Result<String, String> } => match paths {
        Ok(paths) => say(
            format!("Saved changes of {paths} have not reached the cluster."),
            format!("If no mount of the cluster runs on this machine, start it as before, with `dfs mount` or `dfs up`. A running one sends them once the cluster can store them, and its log names the obstacle. Removing {file} discards them."),
        ),
        Err(why) => say(
            format!("The saved changes in {file} cannot be read: {why}."),
            "Run `dfs mount` of the release that saved them, or remove that file.",
        ),
    }.about(file);
    MountMissing MOUNT_MISSING "mount_missing" { host: String, point: String, absent: Option<Starter> } => match absent {
        Some(starter) => say(
            format!("The mount {point} on {host} is missing."),
            format!("Run `{}` there. If it is no longer wanted, run {}.", start(starter, &point), clear(&host)),
        ),
        None => say(
            format!("The mount {point} on {host} is silent: it is frozen, dead or cut off."),
            format!("See `sudo dfs mounts` there. If it is no longer wanted, run {}.", clear(&host)),
        ),
    }.about_mount(&host, &point);
    MountAborted MOUNT_ABORTED "mount_aborted" { host: String, point: String } => say(
        format!("The mount {point} on {host} has crashed and cut off its programs: their last writes may be lost."),
        format!("Restart those programs and check their files. Then run {}.", clear(&host)),
    ).about_mount(&host, &point);
    MountCrashed MOUNT_CRASHED "mount_crashed" { host: String, point: String, age_ms: u64 } => say(
        format!("The mount {point} on {host} reported a crash {} ago.", span(age_ms)),
        format!("See its log, and check that machine's memory. Then run {}.", clear(&host)),
    ).about_mount(&host, &point);
    MountStale MOUNT_STALE "mount_stale" { host: String, point: String } => say(
        format!("The directory of the mount {point} on {host} was removed or moved."),
        "Undo its removal, or move it back; `sudo dfs mounts` there shows its path. Otherwise unmount it, and correct its source.",
    ).about_mount(&host, &point);
    MountUnsent MOUNT_UNSENT "mount_unsent" { host: String, point: String } => say(
        format!("The mount {point} on {host} holds changes that it cannot send."),
        "Keep that machine running, and see `sudo dfs mounts` there. Its mount's log names the obstacle, such as a lack of space or a broken link.",
    ).about_mount(&host, &point);
    MountTooOld MOUNT_TOO_OLD "mount_too_old" { host: String, point: String } => say(
        format!("The mount {point} on {host} {}.", dfs_proto::wire::too_old()),
        format!("Run `sudo umount {}` on {host}, install this build, and mount it again.", shell_word(&point)),
    ).about_mount(&host, &point);
    MountOutdated MOUNT_OUTDATED "mount_outdated" { host: String, point: String, build: String } => say(
        format!("The mount {point} on {host} runs another build than the leader: {build}."),
        format!("Install the same build on all machines, then run `sudo dfs reload {}` on {host}.", shell_word(&point)),
    ).about_mount(&host, &point);
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A value for a field of a problem.
    pub(super) trait Example {
        fn example(variant: u8) -> Self;
    }

    macro_rules! examples {
        ($($type:ty = $value:expr;)+) => {
            $(impl Example for $type {
                fn example(variant: u8) -> Self {
                    let value: fn(u8) -> Self = $value;
                    value(variant)
                }
            })+
        };
    }

    examples! {
        bool = |variant| variant % 2 == 1;
        u32 = u32::from;
        u64 = u64::from;
        usize = usize::from;
        String = |variant| if variant < 2 { "x" } else { "master-2" }.to_owned();
        Vec<u8> = |_| b"x".to_vec();
        MinionId = |_| MinionId(1);
        Starter = |variant| if variant < 2 { Starter::Unit } else { Starter::Fstab };
        Result<String, String> = |variant| Option::example(variant).ok_or_else(String::new);
    }

    impl<T: Example> Example for Option<T> {
        fn example(variant: u8) -> Self {
            bool::example(variant).then(|| T::example(variant))
        }
    }

    /// Whether a remedy names a command, or says that the reader needs none.
    fn is_actionable(remedy: &str) -> bool {
        const PROGRAMS: [&str; 5] = ["sudo", "dfs", "df", "ip", "journalctl"];
        let mut quoted = remedy.split('`').skip(1).step_by(2);
        quoted.any(|words| {
            words
                .split_once(' ')
                .is_some_and(|(first, _)| PROGRAMS.contains(&first))
        }) || remedy.contains(": sudo dfs ")
            || remedy.starts_with("No action is needed")
    }

    #[test]
    fn every_remedy_names_a_command() {
        assert!(!is_actionable("Start it again, and check `listen`."));
        for alarm in (0..4).flat_map(Problem::examples).map(Problem::alarm) {
            for remedy in [&alarm.remedy, alarm.public_remedy()] {
                assert!(is_actionable(remedy), "{remedy}");
            }
        }
    }

    #[test]
    fn no_text_calls_a_master_twice_so() {
        for alarm in Problem::examples(2).into_iter().map(Problem::alarm) {
            let text = format!("{} {:?}", alarm.what, alarm.label.clause);
            assert!(!text.contains("aster master"), "{text}");
        }
    }

    #[test]
    fn the_manual_lists_every_kind() {
        let page = include_str!("../../../docs/reference/alarms.md");
        let rows = page.lines().filter_map(|line| line.strip_prefix("| `"));
        let listed = Vec::from_iter(rows.filter_map(|row| row.split('`').next()));
        assert_eq!(listed, kind::ALL);
    }

    #[test]
    fn a_key_ignores_the_figures_and_tells_minions_of_one_host_apart() {
        let late = |minion, days| {
            let (minion, host) = (MinionId(minion), "1st".to_owned());
            Problem::ScrubLate { minion, host, days }.alarm().key()
        };
        assert_eq!(late(1, 1), late(1, 2));
        assert_ne!(late(1, 1), late(2, 1));
    }

    #[test]
    fn a_name_stays_one_word_of_a_command() {
        let (minion, host, is_machine_down) = (MinionId(1), "a; b".to_owned(), true);
        let dead = Problem::MinionDead {
            minion,
            host,
            is_machine_down,
        };
        assert!(dead.alarm().remedy.contains("retire 'a; b'`"));
    }
}
