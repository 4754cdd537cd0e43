//! `dfs master`: lists the masters, hands over the lead, removes one, and continues from this machine's after
//! a rollback.

use crate::{
    args,
    shared::{
        admin::{Admin, ask, leader},
        failure::{Failure, Obstacle, machine},
        keyring::keyring,
        launch::program,
        relief::{lead, relieve},
        setup::site::Installation,
        status::masters_json,
        text::{print, printable, shell_word},
    },
};
use dfs_master::folder;
use dfs_proto::service::{GroupStatus, MasterStatus};
use std::io::Write;

/// Runs `dfs master`.
pub(crate) async fn run(args: &args::Masters, out: &mut dyn Write) -> Result<(), Failure> {
    match args {
        args::Masters::List(args) => list(args, out).await,
        args::Masters::Lead(args) => {
            let (admin, group, chosen) = choose(args).await?;
            lead(admin, &chosen).await?;
            print(
                out,
                printable(format!("{} leads", group.name(&chosen)).as_bytes()),
            )
        }
        args::Masters::Remove(args) => remove(args, out).await,
        args::Masters::Keep { discard_newer } => keep(*discard_newer, out).await,
    }
}

async fn list(args: &args::Listing, out: &mut dyn Write) -> Result<(), Failure> {
    let (_, group) = Admin::inquire(&args.master, Admin::group).await?;
    match args.json {
        true => print(out, masters_json(&group)),
        false => print(
            out,
            format!("{}{}", leader::table(&group), leader::margin(&group)),
        ),
    }
}

/// Finds a master by its name, address or id.
async fn choose(args: &args::MasterNamed) -> Result<(Admin, GroupStatus, MasterStatus), Failure> {
    let (admin, group) = Admin::inquire(&args.master, Admin::group).await?;
    let is_meant = |one: &&MasterStatus| {
        let names = [
            one.machine.clone(),
            group.name(one),
            one.address.clone(),
            one.member.to_string(),
        ];
        names
            .iter()
            .any(|name| name.eq_ignore_ascii_case(args.name.trim()))
    };
    let found: Vec<_> = group.masters.iter().filter(is_meant).cloned().collect();
    match <[MasterStatus; 1]>::try_from(found) {
        Ok([chosen]) => Ok((admin, group, chosen)),
        Err(_) => Err(Obstacle::UnknownMaster(args.name.clone(), leader::table(&group)).into()),
    }
}

async fn remove(args: &args::MasterNamed, out: &mut dyn Write) -> Result<(), Failure> {
    let (admin, group, chosen) = choose(args).await?;
    let admin = relieve(admin, &group, |member| member == chosen.member).await?;
    ask!(admin, "the removal", remove_master(chosen.member)).await?;
    print(
        out,
        printable(format!("{} is removed", group.name(&chosen)).as_bytes()),
    )?;
    if let Ok(group) = admin.group().await {
        print(out, format!("masters: {}", leader::margin(&group)))?;
    }
    chosen.identity.map_or(Ok(()), |_| {
        let machine = shell_word(&chosen.machine);
        print(out, format!("Its machine still has the authority. To cut off that whole machine: sudo dfs revoke {machine}"))
    })
}

/// Stops the master, makes it the only one, and starts it. The other masters then join it anew.
pub(crate) async fn keep(discard_newer: bool, out: &mut dyn Write) -> Result<(), Failure> {
    let site = Installation::read()?;
    let (master, decline) = (&site.master, |why: &str| {
        Err(Failure::Declined(why.to_owned()))
    });
    if !master.daemon.runs() {
        return decline(
            "no master of `dfs init` or `dfs join` runs on this machine: start it. Any other master needs a stop, \
             `dfs-master recover --alone --data FOLDER`, and a start",
        );
    }
    let found = leader::findings(keyring(), &site.master_socket()).await;
    if !found.is_set_back {
        return decline(
            "this machine's master reports no rollback, so nothing was changed; see `dfs status`",
        );
    }
    if let Some(newer) = found.newer.filter(|_| !discard_newer) {
        let newer = printable(newer.as_bytes());
        return decline(&format!(
            "nothing was changed: run this on {newer}, which has the newest state. To lose its changes instead, add --discard-newer"
        ));
    }
    let mut recovery = program("dfs-master");
    recovery
        .args(["recover", "--alone", "--data"])
        .arg(&master.data[0]);
    if let Some(folder) = master.settings.get("authority") {
        recovery.args(["--authority-folder", &folder]);
    }
    master.daemon.stop().await?;
    let recovered = recovery.output().and_then(|ended| {
        if ended.status.success() {
            dfs_trust::replace_file(&master.data[0].join(folder::KEPT), "", |_| Ok(()))?;
        }
        Ok(ended)
    });
    master.daemon.start().await?;
    let recovered = recovered.map_err(machine("run dfs-master"))?;
    if !recovered.status.success() {
        return decline(String::from_utf8_lossy(&recovered.stderr).trim());
    }
    print(
        out,
        "The file system continues from this machine's state. The other masters join it by themselves.\n\
         Reboot the machines that were put back, and a minute later run: sudo dfs check",
    )
}
