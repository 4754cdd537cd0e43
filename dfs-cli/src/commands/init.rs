//! `dfs init`: creates a secure file system, or secures the one whose master runs on this machine.
//!
//! The master creates the authority. This machine's other daemons then join through its socket.

pub(crate) mod founder;
use crate::{
    args,
    shared::{
        failure::{Failure, Obstacle},
        keyring::keyring,
        mounts::clusters,
        network::{self, MASTER_PORT},
        place,
        setup::{
            disks,
            enrol::Slot,
            site::{Installation, Part},
            start::{self, Member},
        },
        text::{print, printable},
        trust::{DIAL_TIMEOUT, Trust, soon},
    },
};
use dfs_host::{folder::note_addresses, paths};
use dfs_proto::wire::{Address, Greeting, ServiceKind, dial_as};
use dfs_trust::Role;
use founder::{Founder, Invitation, invitations, next_steps};
use nix::unistd::geteuid;
use serde_json::json;
use std::{io::Write, os::unix::fs::MetadataExt, path::Path};

/// Runs `dfs init`.
pub(crate) async fn run(args: &args::Init, out: &mut dyn Write) -> Result<(), Failure> {
    crate::shared::setup::links::check_further(&args.machine.advertise)?;
    let named = place::chosen(&args.master).transpose()?;
    let named = named.and_then(|masters| masters.addresses.into_iter().next());
    let quickstart = named.as_ref().and_then(clusters::quickstart_of);
    if args.copies.is_some() && named.is_some() {
        return Err(Failure::Usage(
            "--copies is for this machine's installed master; unset DFS_MASTER",
        ));
    }
    let (founder, member) = match &quickstart {
        Some(folder) => of_quickstart(folder, &args.machine).await?,
        None => of_installation(named, args).await?,
    };
    let trust = &founder.trust;
    let mut status = founder.settled_status(args.close).await?;
    let mut excluded = Vec::new();
    if args.close {
        excluded = status.security.awaited;
        status.security = trust.call("close", trust.client.close(soon())).await?;
    }
    // A cluster of `dfs up` does not start at boot, so it gets further masters only on request.
    let masters = args.masters.or(quickstart.map(|_| 1));
    let invitations = match args.close {
        true => Vec::new(),
        false => invitations(&founder, &status, masters).await?,
    };
    if args.json {
        let mut report = member.as_json(status.filesystem);
        let as_json = |one: &Invitation| json!({ "machine": one.machine, "token": one.token.expose(), "master": one.is_for_master(), "stores": one.stores() });
        report["master"] = json!(founder.address);
        report["page"] = json!(status.page);
        report["invitations"] = invitations.iter().map(as_json).collect();
        report["awaited"] = json!(status.security.awaited);
        report["cut_off"] = json!(excluded);
        return print(out, report);
    }
    print(
        out,
        format!("file system {} at {}", status.filesystem, founder.address),
    )?;
    print(out, member.as_text(Some("the master".to_owned())))?;
    if let Some(url) = &status.page {
        print(
            out,
            format!("Page for the browser: {}", printable(url.as_bytes())),
        )?;
    }
    if !excluded.is_empty() {
        let machines = printable(excluded.join(", ").as_bytes());
        print(out, format!("Cut off until they join: {machines}"))?;
    }
    print(out, next_steps(&founder, &status, &invitations).await?)
}

async fn of_quickstart(folder: &Path, args: &args::Machine) -> Result<(Founder, Member), Failure> {
    if !folder
        .metadata()
        .is_ok_and(|known| known.uid() == geteuid().as_raw())
    {
        return Err(Obstacle::OtherOwner(folder.to_owned()).into());
    }
    if folder.join("master-2").exists() {
        return Err(Obstacle::QuickstartMasters.into());
    }
    if !args.data.is_empty() {
        return Err(Obstacle::QuickstartData.into());
    }
    let (socket, name) = (
        Address::Unix(folder.join("master/socket")),
        network::host_name(),
    );
    let mut parts = Part::quickstart_minions(folder)?;
    let founder = Founder::secure(socket, &name, args).await?;
    let slot = |role: Role| Slot::new(role, &folder.join("identity").join(role.as_str()));
    founder.enrol(slot(Role::Admin), None).await?;
    note_addresses(
        &slot(Role::Admin).folder,
        std::slice::from_ref(&founder.address),
    );
    let client = founder.enrol(slot(Role::Client), None).await?;
    let mut minions = Vec::new();
    for part in &mut parts {
        minions.push(founder.start_minion(part).await?);
    }
    let mount = start::existing_mount(&client).await;
    Ok((
        founder,
        Member {
            name,
            is_changed: true,
            master: None,
            minions,
            mount,
        },
    ))
}

async fn of_installation(
    named: Option<Address>,
    args: &args::Init,
) -> Result<(Founder, Member), Failure> {
    let mut site = Installation::open(&args.machine.data)?;
    let socket = match named {
        Some(address) => socket_of(address).await?,
        None => start_master(&mut site, args).await?,
    };
    let (name, was_mounted) = (crate::shared::setup::own_name(), site.mount.daemon.runs());
    let founder = Founder::secure(socket, &name, &args.machine).await?;
    let status = founder.trust.admin.status_again().await?;
    founder
        .enrol(Slot::new(Role::Admin, &paths::identity(Role::Admin)), None)
        .await?;
    let slot = Slot::new(Role::Client, &site.mount.identity);
    let client = founder.enrol(slot, Some(&site.mount)).await?;
    // The master's machine in an existing cluster gets no daemon that it did not have.
    let mut minions = Vec::new();
    if status.minions.is_empty() && !args.no_minion
        || site.minion.disks().next().is_some()
        || !args.machine.data.is_empty()
    {
        minions.push(founder.start_minion(&mut site.minion).await?);
    }
    let alone = status.minions.iter().all(|one| one.host == name);
    let wanted = !args.machine.no_mount && (alone || was_mounted);
    let mount = start::mount(&mut site.mount, &client, &founder.route, wanted).await?;
    Ok((
        founder,
        Member {
            name,
            is_changed: true,
            master: None,
            minions,
            mount,
        },
    ))
}

/// Starts the installed master unless it runs, and returns its socket.
async fn start_master(site: &mut Installation, args: &args::Init) -> Result<Address, Failure> {
    if site.mastered().is_none() {
        if let Some((_, filesystem)) = site.memberships().pop() {
            return Err(Obstacle::Member(filesystem).into());
        }
        if args.close {
            return Err(Obstacle::NothingToClose.into());
        }
        let settings = &mut site.master.settings;
        if settings.list("listen").is_empty() {
            if network::free_port(MASTER_PORT) != MASTER_PORT {
                let file = settings.path().display().to_string();
                return Err(Obstacle::PortInUse(MASTER_PORT, file).into());
            }
            // The master opens its port once it has an authority.
            settings.set("listen", Vec::<String>::new());
        }
    }
    if let Some(copies) = args.copies {
        set_copies(site, copies.into()).await?;
    }
    disks::hand_over(&paths::authority(), site.master.owner())?;
    if !site.master.runs_unmanaged() {
        if site.master.settings.is_changed() {
            site.master.daemon.stop().await?;
        }
        crate::shared::setup::master::advertise_several(&mut site.master, &args.machine.advertise)?;
        site.master.save()?;
        site.master.daemon.start().await?;
    }
    Ok(site.master_socket())
}

/// Changes the settings of a lone master. Further masters get them when they join.
async fn set_copies(site: &mut Installation, copies: i64) -> Result<(), Failure> {
    let wanted = [("copies", copies), ("copies-min", copies - 1)];
    let is_set =
        |(key, value): &(&str, i64)| site.master.settings.get(key) == Some(value.to_string());
    if wanted.iter().all(is_set) {
        return Ok(());
    }
    if site.mastered().is_some() {
        if !site.master.runs_unmanaged() {
            site.master.daemon.start().await?;
        }
        let group = Trust::at(site.master_socket()).await?.admin.group().await?;
        if site.master.runs_unmanaged() || group.masters.len() > 1 {
            return Err(Failure::Declined(format!(
                "this file system runs already; change all its files with: sudo dfs policy set /mnt/dfs --copies {copies} --copies-min {}",
                copies - 1
            )));
        }
    }
    for (key, value) in wanted {
        site.master.settings.set(key, value);
    }
    Ok(())
}

/// The socket of a running master, which must be on this machine.
async fn socket_of(address: Address) -> Result<Address, Obstacle> {
    if let Address::Unix(_) = address {
        return Ok(address);
    }
    let welcome = async |address: &Address, filesystem| {
        let greeting = Greeting {
            service: ServiceKind::Admin,
            filesystem,
        };
        Some(
            dial_as(keyring(), address, &greeting, DIAL_TIMEOUT)
                .await
                .ok()?
                .welcome,
        )
    };
    let socket = async {
        let remote = welcome(&address, None).await?;
        let socket = Address::Unix(remote.socket?.into());
        welcome(&socket, remote.filesystem).await.map(|_| socket)
    };
    socket
        .await
        .ok_or_else(|| Obstacle::RemoteMaster(address.to_string()))
}
