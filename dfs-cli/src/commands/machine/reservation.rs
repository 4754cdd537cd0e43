//! `dfs machine can-stop`, `away` and `back`: waits until a machine can be stopped, and has the leader
//! reserve that stop.

use crate::{
    args,
    shared::{
        admin::{
            Admin, SCAN_TIMEOUT, ask,
            retry::{OUTAGE_MAX, through_outage},
        },
        failure::Failure,
        place::{self, Masters},
        setup::{has_servers, own_name, speak_for_minion},
        text::{print, printable, span},
    },
};
use dfs_proto::{
    error::FsError,
    service::{Hindrances, Leave, MachineStatus, Presence},
};
use serde_json::json;
use std::{io::Write, time::Duration};
use tokio::time::sleep;

pub(crate) const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// One machine, as its cluster is asked about it. Each request has a new link, to outlast failovers.
pub(crate) struct Subject {
    masters: Masters,
    timeout: Duration,
    typed: String,
    /// It is this machine, and has neither master nor minion installed.
    is_client: bool,
}

/// The terms of a request.
#[derive(Clone, Copy, Default)]
pub(crate) struct Wish {
    /// Wait while that can help.
    pub(crate) waits: bool,
    /// Reserve the stop for this time.
    pub(crate) time: Option<Duration>,
    /// Waive the reasons that waiting cannot remove.
    pub(crate) is_forced: bool,
}

/// The answer to a request.
pub(crate) struct Permission {
    pub(crate) name: String,
    /// The reasons against a stop; none if it is permitted.
    pub(crate) reasons: Vec<String>,
    /// A machine without master and minion needs no reservation.
    pub(crate) is_reserved: bool,
}

impl Permission {
    pub(crate) fn verdict(&self) -> String {
        let sentence = match &self.reasons[..] {
            [] => format!("{} can be stopped now", self.name),
            reasons => format!(
                "{} cannot be stopped now: {}",
                self.name,
                reasons.join("; ")
            ),
        };
        printable(sentence.as_bytes())
    }
}

impl Subject {
    /// The named machine, or this one.
    pub(crate) fn of(master: &args::Master, machine: Option<&String>) -> Result<Subject, Failure> {
        speak_for_minion();
        Ok(Subject {
            masters: place::masters(master)?,
            timeout: master.timeout,
            typed: machine.cloned().unwrap_or_else(own_name),
            is_client: machine.is_none() && !has_servers(),
        })
    }

    pub(crate) async fn find(&self) -> Result<(Admin, MachineStatus), Failure> {
        let admin = Admin::reach(self.masters.clone(), self.timeout).await?;
        let machine = admin.machine(&self.typed).await?;
        Ok((admin, machine))
    }

    /// Sets or ends the absence without a check. Returns the printable name.
    pub(crate) async fn announce(&self, leave: Leave) -> Result<String, Failure> {
        let (admin, machine) = self.find().await?;
        let shown = printable(machine.name.as_bytes());
        ask!(admin, &shown, leave(machine.name, leave)).await?;
        Ok(shown)
    }

    /// Asks once. Also returns whether waiting cannot help.
    async fn attempt(&self, wish: Wish) -> Result<(Permission, bool), Failure> {
        let admin = Admin::reach(self.masters.clone(), self.timeout).await?;
        let machine = match admin.machine(&self.typed).await {
            // The masters list only servers to a client.
            Err(Failure::Declined(_)) if self.is_client => {
                let (name, reasons, is_reserved) = (self.typed.clone(), Vec::new(), false);
                return Ok((
                    Permission {
                        name,
                        reasons,
                        is_reserved,
                    },
                    false,
                ));
            }
            machine => machine?,
        };
        // A machine that is down takes nothing further with it.
        let mut found = match machine.presence {
            Presence::Down => Hindrances::default(),
            _ => admin.hindrances(&machine.name).await?,
        };
        let is_waived = found.is_lasting && wish.is_forced;
        let has_daemons = machine.masters.len() + machine.minions.len() > 0;
        let time = wish
            .time
            .filter(|_| has_daemons && (is_waived || found == Hindrances::default()));
        if let Some(time) = time {
            let leave = if is_waived {
                Leave::IfSafest(time)
            } else {
                Leave::IfSafe(time)
            };
            let shown = printable(machine.name.as_bytes());
            found = Hindrances::default();
            match ask!(
                admin,
                &shown,
                leave(machine.name.clone(), leave),
                SCAN_TIMEOUT
            )
            .await
            {
                Err(Failure::Refused {
                    source: FsError::Unavailable(_),
                    ..
                }) => {
                    found
                        .service
                        .push("another machine is down, away or not ready".to_owned());
                }
                done => done?,
            }
        }
        let reasons = Vec::from_iter(found.service.into_iter().chain(found.copies));
        let permission = Permission {
            name: machine.name,
            is_reserved: time.is_some() && reasons.is_empty(),
            reasons,
        };
        Ok((permission, found.is_lasting))
    }

    /// Returns the permission, or the reasons that waiting has not removed.
    pub(crate) async fn request(&self, wish: Wish) -> Result<Permission, Failure> {
        let mut said = String::new();
        loop {
            let (permission, is_lasting) = match wish.waits {
                true => through_outage(OUTAGE_MAX, async || self.attempt(wish).await).await?,
                false => self.attempt(wish).await?,
            };
            if permission.reasons.is_empty() || is_lasting || !wish.waits {
                return Ok(permission);
            }
            let reasons = permission.reasons.join("; ");
            if std::mem::replace(&mut said, reasons.replace(char::is_numeric, "")) != said {
                eprintln!("dfs: waiting: {}", printable(reasons.as_bytes()));
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// `can-stop --wait` reserves this time, in which a shutdown announces its own.
const STOP_TIME: Duration = Duration::from_secs(300);

fn subject(named: &args::MachineNamed) -> Result<Subject, Failure> {
    Subject::of(&named.master, named.machine.as_ref())
}

pub(crate) async fn can_stop(args: &args::CanStop, out: &mut dyn Write) -> Result<(), Failure> {
    let (subject, waits) = (subject(&args.one)?, args.wait);
    let question = Wish {
        waits,
        ..Wish::default()
    };
    let time = waits.then_some(STOP_TIME);
    let permission = match subject.request(Wish { time, ..question }).await {
        Err(
            Failure::Refused {
                source: FsError::Denied(_),
                ..
            }
            | Failure::Untrusted(_),
        ) if waits => {
            let answer = subject.request(question).await?;
            eprintln!(
                "dfs: this identity cannot reserve the stop, so another machine may get the same answer"
            );
            answer
        }
        answer => answer?,
    };
    let (name, reasons) = (&permission.name, &permission.reasons);
    if args.json {
        let answer = json!({ "machine": name, "can_stop": reasons.is_empty(), "reasons": reasons });
        print(out, answer)?;
    }
    match (reasons.is_empty(), args.json) {
        (true, true) => Ok(()),
        (true, false) => print(out, permission.verdict()),
        (false, _) => Err(Failure::Needed(permission.verdict())),
    }
}

pub(crate) async fn away(args: &args::Away, out: &mut dyn Write) -> Result<(), Failure> {
    let subject = subject(&args.one)?;
    let name = match (args.at_shutdown, args.force) {
        (true, _) => subject.announce(Leave::Now(args.time)).await?,
        (_, true) => subject.announce(Leave::Planned(args.time)).await?,
        _ => {
            let wish = Wish {
                waits: args.wait,
                time: Some(args.time),
                is_forced: false,
            };
            let permission = subject.request(wish).await?;
            let verdict = permission.verdict();
            if !permission.reasons.is_empty() {
                return Err(Failure::Needed(format!(
                    "{verdict}\nTo announce it anyway, use --force."
                )));
            }
            if !permission.is_reserved {
                return print(out, format!("{verdict}: it has no master and no minion"));
            }
            printable(permission.name.as_bytes())
        }
    };
    let time = span(args.time.as_secs() * 1000);
    print(
        out,
        format!("{name} is away until it has stopped and returned, for at most {time}"),
    )
}

pub(crate) async fn back(args: &args::MachineNamed, out: &mut dyn Write) -> Result<(), Failure> {
    let name = subject(args)?.announce(Leave::Cancelled).await?;
    print(out, format!("{name} is no longer away"))
}
