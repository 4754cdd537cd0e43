//! The commands, each in a file or folder of its name. None imports another: `shared` has their common parts.

mod audit;
mod authority;
pub(crate) mod backup;
pub(crate) mod bench;
pub(crate) mod check;
mod clone;
mod cold;
pub(crate) mod complete;
pub(crate) mod conflicts;
pub(crate) mod console;
pub(crate) mod diff;
pub(crate) mod disk;
mod down;
mod du;
mod forget;
mod history;
mod identity;
mod init;
mod invite;
mod join;
mod kubernetes;
mod locate;
mod ls;
pub(crate) mod machine;
pub(crate) mod manual;
pub(crate) mod master;
mod minion;
mod mount;
mod mounts;
pub(crate) mod offsite;
mod policy;
mod quota;
mod reload;
mod restore;
mod revoke;
mod snapshot;
mod stat;
mod status;
mod sync;
pub(crate) mod top;
mod transfer;
mod undo;
pub(crate) mod up;
mod volumes;
pub(crate) mod why;

use crate::{
    args::{self, Command, Line},
    shared::{self, failure::Failure},
};
use std::io::Write;

/// Whether a second run of the command is harmless, and its output can wait for its end.
pub(crate) fn is_repeatable(command: &Command) -> bool {
    use args::{Machines, Minion, Policy, Quota};
    matches!(
        command,
        Command::Forget(_)
            | Command::History(_)
            | Command::Snapshot(_)
            | Command::Cold(_)
            | Command::Stat(_)
            | Command::Locate(_)
            | Command::Quota(Quota::Set(_) | Quota::Show(_) | Quota::List(_))
            | Command::Policy(Policy::Set(_) | Policy::Show(_) | Policy::List(_))
            | Command::Minion(Minion::List(_) | Minion::Undrain(_))
            | Command::Machine(Machines::List(_))
            | Command::Disk(args::Disk::List(_))
    )
}

/// Runs the command of a line. `is_repeat` says that a failover has interrupted an earlier attempt.
pub(crate) async fn dispatch(
    line: &Line,
    is_repeat: bool,
    out: &mut dyn Write,
) -> Result<(), Failure> {
    let identity = line.identity_folder.as_deref();
    match &line.command {
        Command::Up(args) => up::run(args, out).await,
        Command::Down(args) => down::run(args, out).await,
        Command::Init(args) => init::run(args, out).await,
        Command::Join(args) => join::run(args, identity, out).await,
        Command::Invite(args) => invite::run(args, out).await,
        Command::Identity(args) => identity::run(args, out).await,
        Command::Revoke(args) => revoke::run(args, out).await,
        Command::Audit(args) => audit::run(args, out).await,
        Command::Authority(args) => authority::run(args, out).await,
        Command::Status(args) => status::run(args, out).await,
        Command::Top(args) => top::run(args, out).await,
        Command::Console(args) => console::run(args, identity, out).await,
        Command::Ls(args) => ls::run(args, out).await,
        Command::Put(args) => transfer::put(args).await,
        Command::Get(args) => transfer::get(args).await,
        Command::Cat(args) => transfer::cat(args).await,
        Command::Du(args) => du::run(args, out).await,
        Command::Stat(args) => stat::run(args, out).await,
        Command::Locate(args) => locate::run(args, out).await,
        Command::Why(args) => why::run(args, out).await,
        Command::Undo(args) => undo::run(args, out).await,
        Command::History(args) => history::run(args, out).await,
        Command::Snapshot(args) => snapshot::run(args, is_repeat, out).await,
        Command::Diff(args) => diff::run(args, out).await,
        Command::Clone(args) => clone::run(args, out).await,
        Command::Offsite(args) => offsite::run(args, out).await,
        Command::Forget(args) => forget::run(args, is_repeat, out).await,
        Command::Check(args) => check::run(args, out).await,
        Command::Quota(args) => quota::run(args, out).await,
        Command::Policy(args) => policy::run(args, out).await,
        Command::Cold(args) => cold::run(args, out).await,
        Command::Machine(args) => machine::run(args, out).await,
        Command::Kubernetes(args) => kubernetes::run(args, out).await,
        Command::Volumes(args) => volumes::run(args, out).await,
        Command::Disk(args) => disk::run(args, out).await,
        Command::Events(args) => machine::events(args, out).await,
        Command::Minion(args) => minion::run(args, out).await,
        Command::Master(args) => master::run(args, out).await,
        Command::Backup(args) => backup::run(args, out).await,
        Command::Restore(args) => restore::run(args),
        Command::Mount(args) => mount::run(args, identity).await,
        Command::Reload(args) => reload::run(args, out).await,
        Command::Sync(args) => sync::run(args),
        Command::Conflicts(args) => conflicts::run(args, out),
        Command::Bench(args) => bench::run(args, out).await,
        Command::Completions(args) => complete::completions(args, out),
        Command::Candidates(args) => complete::candidates(args, out).await,
        Command::Manual(args) => manual::run(args),
        Command::Mounts(args) if args.all || args.clear.is_some() => {
            mounts::all::mounts(args, out).await
        }
        Command::Mounts(args) => mounts::run(args, out).await,
        // `dfs clone` and `dfs down` run these two as one of their steps.
        Command::Rm(args) => shared::transfer::rm(args).await,
        Command::Umount(args) => shared::mounts::umount::run(args).await,
    }
}
