//! `dfs join`: admits this machine with a token, and starts the daemons that the token allows.
//!
//! The command changes no identity, setting or data before the master has accepted the token.

pub(crate) mod rejoin;
use crate::{
    args,
    shared::{
        failure::{Failure, Obstacle, machine},
        network,
        setup::{
            enrol::{Granted, Slot, group_of, redeem},
            links, master,
            site::{self, Installation},
            start::{self, Member, Route},
        },
        status::masters_json,
        text::print,
        trust::DIAL_TIMEOUT,
    },
};
use dfs_host::{folder, paths};
use dfs_proto::{
    error::FsError,
    id::FilesystemId,
    wire::{DialError, Dialed, Keyring, ServiceKind, dial_to_join},
};
use dfs_trust::{BadToken, Credentials, Role, Token};
use serde_json::json;
use std::{
    io::{self, IsTerminal, Read, Write},
    path::{Path, PathBuf},
};

/// Far more than the whole output of `dfs init`.
const INPUT_BYTES_MAX: u64 = 1 << 20;

/// Runs `dfs join`. With an `identity` folder, or without root, it only stores the identity.
pub(crate) async fn run(
    args: &args::Join,
    identity: Option<&Path>,
    out: &mut dyn Write,
) -> Result<(), Failure> {
    links::check_further(&args.machine.advertise)?;
    let mut token = match args.token == ["-"] {
        true => token_in(&input().map_err(machine("read the token"))?)?,
        false => token_in(&args.token.join(" "))?,
    };
    let (master, filesystem) = verify(&mut token).await?;
    let personal = match identity {
        Some(folder) => Some(vec![
            Slot::new(Role::Client, folder),
            Slot::new(Role::Admin, folder),
        ]),
        None if site::may_install() => None,
        // Without the client's role, a forgotten sudo cannot spend a machine's token.
        None => {
            let folder = paths::personal_identity().ok_or(Obstacle::NeedsRoot)?;
            Some(vec![Slot::new(Role::Admin, &folder)])
        }
    };
    let (member, granted) = match &personal {
        Some(slots) => as_person(slots, &token, master, filesystem).await?,
        None => as_machine((&args.machine, args.new_keys), &token, master, filesystem).await?,
    };
    let mut principals = granted.identities.iter().map(|one| one.principal());
    if args.json {
        let mut report = member.as_json(filesystem);
        report["changed"] = member.is_changed.into();
        report["masters"] = member.master.as_ref().map(masters_json).into();
        report["identities"] = principals
            .map(|one| json!({ "identity": one.id.to_string(), "role": one.role.as_str() }))
            .collect();
        return print(out, report);
    }
    let limit = if granted.rights.read_only {
        " (read-only)"
    } else {
        ""
    };
    let role = match member.master {
        Some(_) => Some("a master".to_owned()),
        None => principals
            .next()
            .filter(|_| member.minions.is_empty())
            .map(|one| match one.role {
                Role::Admin => "an administrator".to_owned(),
                role => format!("a {}{limit}", role.as_str()),
            }),
    };
    print(out, member.as_text(role))?;
    if let Some(group) = &member.master {
        print(out, master::as_text(group))?;
    }
    personal.map_or(Ok(()), |slots| {
        print(
            out,
            format!("The identity is in {}.", slots[0].folder.display()),
        )
    })
}

fn input() -> io::Result<String> {
    if io::stdin().is_terminal() {
        eprint!("Paste the token: ");
        return io::stdin().lines().next().unwrap_or(Ok(String::new()));
    }
    let mut bytes = Vec::new();
    io::stdin().take(INPUT_BYTES_MAX).read_to_end(&mut bytes)?;
    // A token is ASCII, so this also decodes UTF-16 and drops a byte order mark.
    let ascii = bytes.into_iter().filter(|byte| (1..0x80).contains(byte));
    Ok(ascii.map(char::from).collect())
}

/// The first token in pasted text.
fn token_in(text: &str) -> Result<Token, BadToken> {
    let mut words = text.split(|c: char| c.is_whitespace() || "'\"`".contains(c));
    words
        .find_map(|word| word.parse().ok())
        .map_or_else(|| text.parse(), Ok)
}

/// Connects to the leader that has the token's authority. Adds the masters that a follower names.
async fn verify(token: &mut Token) -> Result<(Dialed, FilesystemId), Failure> {
    let (mut errors, mut tried) = (Vec::new(), 0);
    while let Some(address) = token.addresses.get(tried).cloned() {
        tried += 1;
        match dial_to_join(&address.parse()?, token, ServiceKind::Join, DIAL_TIMEOUT).await {
            Ok(dialed) => match dialed.welcome.filesystem {
                Some(filesystem) => {
                    // Later dials must not wait for the addresses of another network again.
                    token.addresses[..tried].rotate_right(1);
                    return Ok((dialed, filesystem));
                }
                None => errors.push(format!("{address} serves no file system")),
            },
            Err(DialError::NotLeader { masters, .. }) => {
                errors.push(format!("the master at {address} does not lead"));
                add_addresses(
                    &mut token.addresses,
                    masters.iter().map(ToString::to_string),
                );
            }
            Err(error) if error.is_refusal() => return Err(Failure::NotJoined(error.to_string())),
            Err(error) => errors.push(error.to_string()),
        }
    }
    Err(Failure::TokenUnreachable(errors.join("; ")))
}

fn add_addresses(known: &mut Vec<String>, further: impl Iterator<Item = String>) {
    for address in further {
        if !known.contains(&address) && !address.starts_with("unix:") {
            known.push(address);
        }
    }
}

/// The token's addresses, and those of all voters.
async fn all_masters(token: &Token, granted: &Granted) -> Vec<String> {
    let mut masters = token.addresses.clone();
    if let Some(identity) = granted.identities.first()
        && let Some(group) = group_of(identity, &masters)
            .await
            .filter(|group| group.voters().1 > 1)
    {
        let voters = group.masters.into_iter().filter(|one| one.role.votes());
        add_addresses(&mut masters, voters.map(|one| one.address));
        let links = links::ask(&Keyring::of(identity.clone()), &masters).await;
        let voters = links.unwrap_or_default().masters.into_iter();
        add_addresses(&mut masters, voters.flat_map(|(_, addresses)| addresses));
    }
    masters
}

fn check_memberships(
    memberships: impl IntoIterator<Item = (PathBuf, FilesystemId)>,
    theirs: FilesystemId,
) -> Result<(), Obstacle> {
    match memberships.into_iter().find(|(_, ours)| *ours != theirs) {
        Some((folder, ours)) => Err(Obstacle::OtherFilesystem {
            folder,
            ours,
            theirs,
        }),
        None => Ok(()),
    }
}

async fn as_person(
    slots: &[Slot],
    token: &Token,
    master: Dialed,
    filesystem: FilesystemId,
) -> Result<(Member, Granted), Failure> {
    check_memberships(site::membership(&slots[0].folder), filesystem)?;
    let name = network::host_name();
    let granted = redeem(master, token, &name, slots, Vec::new()).await;
    let granted = granted.map_err(|failure| match failure {
        Failure::Refused { source: FsError::Invalid(_), .. } if slots.len() == 1 => Failure::Declined(
            "without sudo or --identity DIR, only an admin's token can be used; this one is unused, so repeat the command with sudo".to_owned(),
        ),
        other => other,
    })?;
    store(slots, &granted)?;
    folder::note_addresses(
        &slots[0].folder,
        &[all_masters(token, &granted).await.join(",")],
    );
    links::check(&granted.identities, &token.addresses)
        .await
        .inspect_err(advise_repeat)?;
    slots.iter().try_for_each(Slot::finish)?;
    Ok((
        Member {
            name,
            is_changed: true,
            master: None,
            minions: Vec::new(),
            mount: None,
        },
        granted,
    ))
}

async fn as_machine(
    (args, new_keys): (&args::Machine, bool),
    token: &Token,
    master: Dialed,
    filesystem: FilesystemId,
) -> Result<(Member, Granted), Failure> {
    let mut site = Installation::open(&args.data)?;
    let is_founder = site.master.settings.list("join").is_empty();
    if (is_founder || new_keys) && site.mastered() == Some(filesystem) && master::leads(&site).await
    {
        let why =
            "this machine's master leads: first choose another with `sudo dfs master lead NAME`";
        return Err(if is_founder {
            Obstacle::OwnToken.into()
        } else {
            Failure::Declined(why.to_owned())
        });
    }
    let replaces = rejoin::is_unused(&site).await;
    if !replaces {
        check_memberships(site.memberships(), filesystem)?;
    }
    let detected = master.link.local_ip().map(network::host_of);
    let mut route = Route {
        masters: token.addresses.clone(),
        hosts: match args.advertise.is_empty() {
            true => vec![detected.ok_or(Obstacle::NoAddress)?],
            false => args.advertise.clone(),
        },
        overrides: !args.advertise.is_empty() || replaces,
    };
    let mut slots = vec![
        site.minion.slot(Role::Minion),
        Slot::new(Role::Client, &site.mount.identity),
        Slot::new(Role::Admin, &paths::identity(Role::Admin)),
        site.master.slot(Role::Master),
    ];
    let mut held = rejoin::held(&slots, token).await;
    if !new_keys {
        keep_held(&site, &mut slots, token, &mut held).await?;
    }
    let mut granted = match slots.is_empty() {
        true => Granted {
            identities: Vec::new(),
            rights: Default::default(),
        },
        false => apply(&site, (master, token), &slots, replaces).await?,
    };
    if replaces {
        match rejoin::discard(&site).await? {
            true => eprintln!("dfs: removed this machine's own empty file system"),
            false => check_memberships(site.memberships(), filesystem)?,
        }
    }
    retire(&site, &slots, &granted, &held).await?;
    store(&slots, &granted)?;
    let is_changed = !slots.is_empty();
    if !is_changed {
        eprintln!("dfs: this machine is already a member, and its identities stay");
        granted.identities = held;
    }
    route.masters = all_masters(token, &granted).await;
    rejoin::drop_revoked(&site, &route.masters).await?;
    let member = start_daemons(&mut site, (&granted, is_changed), &route, args)
        .await
        .inspect_err(advise_repeat)?;
    slots.iter().try_for_each(Slot::finish)?;
    Ok((member, granted))
}

fn advise_repeat(_: &Failure) {
    eprintln!("dfs: this machine is admitted; remedy the following, and repeat the command");
}

/// Drops the slots that the token has nothing new for.
async fn keep_held(
    site: &Installation,
    slots: &mut Vec<Slot>,
    token: &Token,
    held: &mut Vec<Credentials>,
) -> Result<(), Failure> {
    // A daemon whose data is gone needs a new identity.
    held.retain(|own| match own.principal().role {
        Role::Minion => site.minion.disks().next().is_some(),
        Role::Master => site.mastered().is_some(),
        Role::Client | Role::Admin => true,
    });
    if slots.iter().any(Slot::is_pending) && !held.is_empty() {
        slots.retain(|slot| held.iter().all(|own| own.principal().role != slot.role));
    } else if !held.is_empty() {
        let missing =
            rejoin::missing_roles(verify(&mut token.clone()).await?.0, token, held).await?;
        slots.retain(|slot| missing.contains(&slot.role));
    }
    Ok(())
}

/// Spends the token. With `replaces`, the machine's disks are of a file system that it discards.
async fn apply(
    site: &Installation,
    (master, token): (Dialed, &Token),
    slots: &[Slot],
    replaces: bool,
) -> Result<Granted, Failure> {
    let disks: Vec<_> = site
        .minion
        .disks()
        .filter(|_| !replaces)
        .map(|disk| disk.id)
        .collect();
    let apply = async |master| {
        redeem(
            master,
            token,
            &crate::shared::setup::own_name(),
            slots,
            disks.clone(),
        )
        .await
    };
    Ok(match apply(master).await {
        // The token is valid, but a running minion's number cannot pass to a new identity.
        Err(Failure::Refused {
            source: FsError::Invalid(_),
            ..
        }) if site.minion.daemon.runs() => {
            site.minion.daemon.stop().await?;
            let granted = async { apply(verify(&mut token.clone()).await?.0).await }.await;
            if granted.is_err() {
                site.minion.daemon.start().await?;
            }
            granted?
        }
        other => other?,
    })
}

/// Stops the daemons whose identities change: sessions and minion numbers belong to an identity.
async fn retire(
    site: &Installation,
    slots: &[Slot],
    granted: &Granted,
    held: &[Credentials],
) -> Result<(), Failure> {
    for slot in slots {
        let Some((old, new)) = slot.load().zip(granted.of(slot.role)) else {
            continue;
        };
        let old = old.principal();
        match slot.role {
            _ if old == new.principal() => continue,
            Role::Minion => site.minion.daemon.stop().await?,
            Role::Client => site.mount.daemon.stop().await?,
            Role::Master => site.master.daemon.stop().await?,
            Role::Admin => {}
        }
        if matches!(slot.role, Role::Client | Role::Admin)
            && held.iter().any(|own| own.principal() == old)
        {
            eprintln!(
                "dfs: {old} is replaced; end it on a master's machine: sudo dfs revoke {}",
                old.id
            );
        }
    }
    Ok(())
}

fn store(slots: &[Slot], granted: &Granted) -> Result<(), Failure> {
    slots
        .iter()
        .try_for_each(|slot| granted.of(slot.role).map_or(Ok(()), |new| slot.store(new)))
}

async fn start_daemons(
    site: &mut Installation,
    (granted, is_changed): (&Granted, bool),
    route: &Route,
    args: &args::Machine,
) -> Result<Member, Failure> {
    let master = match granted.of(Role::Master) {
        Some(identity) if !is_changed => {
            master::advertise_several(&mut site.master, &args.advertise)?;
            site.master.daemon.start().await?;
            group_of(identity, &route.masters).await
        }
        Some(identity) => Some(master::start(&mut site.master, identity, route).await?),
        None => None,
    };
    let (mut minions, mut mount) = (Vec::new(), None);
    if let Some(identity) = granted.of(Role::Minion) {
        minions.push(start::minion(&mut site.minion, identity, route).await?);
    }
    links::check(&granted.identities, &route.masters).await?;
    if let Some(identity) = granted
        .identities
        .iter()
        .find(|one| one.principal().role != Role::Master)
    {
        let wanted = granted.of(Role::Client).is_some() && !args.no_mount;
        mount = start::mount(&mut site.mount, identity, route, wanted).await?;
    }
    Ok(Member {
        name: crate::shared::setup::own_name(),
        is_changed,
        master,
        minions,
        mount,
    })
}
