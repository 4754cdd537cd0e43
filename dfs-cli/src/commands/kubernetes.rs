//! `dfs kubernetes`: prepares a subtree and two identities, and prints the driver's manifests.

use crate::{
    args,
    shared::{
        failure::{Failure, Obstacle, machine},
        setup::{
            enrol::{Slot, redeem},
            site,
        },
        text::print,
        trust::{DIAL_TIMEOUT, Trust, after_marking, master_address, soon},
    },
};
use dfs_client::{Dfs, Error};
use dfs_host::{
    clock::SystemClock,
    folder,
    settings::{SettingsFile, paths},
};
use dfs_proto::{
    change::{Caller, Make},
    error::FsError,
    id::InodeId,
    name::Name,
    service::{Invite, MasterRole, Rights, TrustClient},
    wire::{Client, Greeting, Keyring, ServiceKind, dial_as, dial_to_join},
};
use dfs_trust::{Credentials, KeyHash, Role, Token};
use serde_json::json;
use std::{fs, io::Write, path::Path, sync::Arc};

/// Helm makes the namespace and the Secrets in other ways, and shares the rest.
const MANIFESTS: &str = concat!(
    "apiVersion: v1\nkind: Namespace\nmetadata:\n  name: \"$NAMESPACE\"\n",
    "  labels: {pod-security.kubernetes.io/enforce: privileged}\n---\n$SECRETS\n",
    include_str!("../../../packaging/chart/driver.yaml")
);

const PARTS: [&str; 2] = ["provisioner", "node"];

fn failed(why: impl ToString) -> Failure {
    Failure::Declined(why.to_string())
}

/// The addresses of the masters that vote.
async fn masters(trust: &Trust, leader: &str) -> Result<Vec<String>, Failure> {
    let group = trust.admin.group().await?.masters;
    let followers = group
        .into_iter()
        .filter(|one| one.role == MasterRole::Follower);
    let mut masters = Vec::from_iter(followers.map(|one| one.address).chain([leader.to_owned()]));
    masters.sort();
    Ok(masters)
}

/// Runs `dfs kubernetes`.
pub(crate) async fn run(args: &args::Kubernetes, out: &mut dyn Write) -> Result<(), Failure> {
    if !site::may_install() {
        return Err(Obstacle::NeedsRoot.into());
    }
    let trust = Trust::of(&args.master).await?;
    let status = trust.admin.status_again().await?;
    let leader = master_address(
        &status,
        &trust.admin.address.first_hop().to_string(),
        args.advertise.as_deref(),
    )?;
    let masters = masters(&trust, &leader).await?;
    let home = paths::state().join(format!("kubernetes/{}-{}", args.name, status.filesystem));
    let _lock = folder::lock(&home)?;
    let mut saved = SettingsFile::open(&home.join("options.toml"))?;
    let kubelet = args
        .kubelet_dir
        .clone()
        .or(saved.get("kubelet-dir"))
        .unwrap_or("/var/lib/kubelet".to_owned());
    let driver = Driver {
        trust,
        leader,
        name: &args.name,
    };
    let (secrets, certificates) = driver.secrets(args.below.as_deref(), &home).await?;
    for part in PARTS {
        folder::note_addresses(&home.join(part), &[masters.join(",")]);
    }
    saved.set("kubelet-dir", kubelet.clone());
    saved.save().map_err(machine("save the options"))?;
    let values = [
        ("$NAMESPACE", format!("{}-system", args.name)),
        ("$NAME", args.name.clone()),
        ("$IMAGE", args.image.clone()),
        ("$KUBELET", kubelet),
        ("$CERTIFICATES", certificates.to_string()),
        (
            "$SECRETS\n",
            if args.no_secrets {
                String::new()
            } else {
                secrets
            },
        ),
        ("$MASTERS", json!(masters.join(",")).to_string()),
    ];
    print(
        out,
        values
            .iter()
            .fold(MANIFESTS.trim_end().to_owned(), |text, (key, value)| {
                text.replace(key, value)
            }),
    )
}

struct Driver<'a> {
    trust: Trust,
    /// The leader's TCP address.
    leader: String,
    name: &'a str,
}

impl Driver<'_> {
    /// Prepares both identities. Returns their Secrets, and a hash that changes with their certificates.
    async fn secrets(
        &self,
        below: Option<&str>,
        home: &Path,
    ) -> Result<(String, KeyHash), Failure> {
        let (below, mut subtree) = (self.subtree(below).await?, None);
        let (mut secrets, mut certificates) = (String::new(), Vec::new());
        for part in PARTS {
            let own = self.identity(part, &home.join(part)).await?;
            let directory = match subtree {
                Some(known) => known,
                None => *subtree.insert(self.make(&below, &own).await?),
            };
            self.limit(&own, directory, part == "provisioner").await?;
            let mut data = json!({});
            for file in Credentials::FILES {
                data[file] = fs::read_to_string(home.join(part).join(file))
                    .map_err(machine("read the identity"))?
                    .into();
            }
            certificates.extend(data["tls.crt"].to_string().bytes());
            let metadata = json!({ "name": format!("dfs-{part}"), "namespace": format!("{}-system", self.name) });
            secrets += &format!(
                "apiVersion: v1\nkind: Secret\nmetadata: {metadata}\nstringData: {data}\n---\n"
            );
        }
        Ok((secrets, KeyHash::of(&certificates)))
    }

    /// The path of the volumes. Their handles are relative to it, so it cannot change.
    async fn subtree(&self, named: Option<&str>) -> Result<String, Failure> {
        let mut all = self.trust.identities().await?;
        all.retain(|one| one.machine.ends_with("-provisioner") && !one.path.is_empty());
        let own = all
            .iter()
            .rfind(|one| one.machine == format!("{}-provisioner", self.name));
        let path = named.unwrap_or("/kubernetes");
        let overlaps =
            |other: &str| Path::new(other).starts_with(path) || Path::new(path).starts_with(other);
        match own.map(|own| String::from_utf8_lossy(&own.path).into_owned()) {
            Some(earlier) if named.is_none() || earlier == path => Ok(earlier),
            Some(earlier) => Err(failed(format!(
                "the volumes of this driver are below {earlier:?}; omit --below, or add a driver with --name"
            ))),
            None if all
                .iter()
                .any(|other| overlaps(&String::from_utf8_lossy(&other.path))) =>
            {
                Err(failed(format!(
                    "{path} overlaps the directory of another driver; choose one with --below"
                )))
            }
            None => Ok(path.to_owned()),
        }
    }

    /// Returns the stored identity with current certificates, or else a new one.
    async fn identity(&self, part: &str, folder: &Path) -> Result<Credentials, Failure> {
        let (trust, slot, leader) = (
            &self.trust,
            Slot::new(Role::Client, folder),
            self.leader.parse()?,
        );
        if let Some(old) = slot.load() {
            let greeting = Greeting {
                service: ServiceKind::Trust,
                filesystem: None,
            };
            match dial_as(&Keyring::of(old.clone()), &leader, &greeting, DIAL_TIMEOUT).await {
                // The pods report the new certificates, so the previous authority counts until they have them.
                Ok(dialed) => {
                    let link = TrustClient::over(dialed.link);
                    let renewed = trust
                        .call("renew", link.renew(soon(), old.holding(), false))
                        .await?;
                    let own = renewed
                        .map_or(Ok(old.clone()), |new| {
                            Credentials::new(old.key().clone(), new)
                        })
                        .map_err(failed)?;
                    return slot.store(&own).and_then(|()| slot.finish()).map(|()| own);
                }
                Err(error) if error.is_refusal() => {
                    eprintln!(
                        "dfs: {} is refused and gets a successor; restart the pods with volumes afterwards",
                        old.principal()
                    );
                    // A restored master may not know it.
                    let _ = trust
                        .client
                        .revoke(soon(), vec![old.principal().id], false)
                        .await;
                }
                Err(error) => return Err(failed(error)),
            }
        }
        let invite = Invite {
            roles: vec![Role::Client],
            rights: Rights::default(),
            addresses: vec![self.leader.clone()],
            machine: None,
        };
        let token: Token = trust
            .call("invite", trust.client.invite(soon(), invite))
            .await?
            .expose()
            .parse()?;
        let master = dial_to_join(&leader, &token, ServiceKind::Join, DIAL_TIMEOUT)
            .await
            .map_err(failed)?;
        let granted = redeem(
            master,
            &token,
            &format!("{}-{part}", self.name),
            std::slice::from_ref(&slot),
            Vec::new(),
        )
        .await?;
        let own = granted
            .of(Role::Client)
            .ok_or_else(|| failed("the master has granted no identity"))?;
        slot.store(own)
            .and_then(|()| slot.finish())
            .map(|()| own.clone())
    }

    /// Finds or creates the subtree, with an identity whose key has not left this machine yet.
    async fn make(&self, path: &str, own: &Credentials) -> Result<InodeId, Failure> {
        let found = self
            .trust
            .admin
            .client
            .find(soon(), path.to_owned().into())
            .await;
        if !matches!(found, Ok(Err(FsError::NotFound))) {
            return Ok(self.trust.admin.answer(path, found)?.inode);
        }
        let making = async {
            let settings = dfs_client::Settings {
                master: vec![self.leader.clone()],
                host: site::own_name(),
                ..Default::default()
            };
            let (dfs, mut at) = (
                Dfs::connect_as(settings, Arc::new(SystemClock), Keyring::of(own.clone())).await?,
                InodeId::ROOT,
            );
            for name in path.split('/').skip(1) {
                let (name, root) = (
                    Name::new(name.as_bytes()).map_err(FsError::from)?,
                    Caller {
                        uid: 0,
                        gid: 0,
                        umask: 0,
                    },
                );
                // Volumes are open to all users of their pods, so the hosts' users must stay outside.
                at = match dfs.lookup(at, &name).await {
                    Err(Error::Refused(FsError::NotFound)) => {
                        dfs.make(at, &name, Make::Directory, 0o700, root).await
                    }
                    found => found,
                }?
                .inode;
            }
            dfs.shutdown(DIAL_TIMEOUT).await.map(|()| at)
        };
        making.await.map_err(|why| {
            failed(format!(
                "cannot create {path}: {why}; create it in a mount, and repeat the command"
            ))
        })
    }

    async fn limit(
        &self,
        own: &Credentials,
        subtree: InodeId,
        manages: bool,
    ) -> Result<(), Failure> {
        let (trust, id, below) = (&self.trust, own.principal().id, Some(subtree));
        // New rights end the identity's sessions.
        if !trust
            .identities()
            .await?
            .iter()
            .any(|one| one.principal.id == id && one.rights.below == below)
        {
            trust
                .call(
                    "the subtree",
                    trust.client.set_rights(
                        after_marking(),
                        id,
                        Rights {
                            below,
                            ..Rights::default()
                        },
                    ),
                )
                .await?;
        }
        match manages {
            true => {
                trust
                    .call("the subtree", trust.client.let_manage(soon(), id))
                    .await
            }
            false => Ok(()),
        }
    }
}
