//! `dfs console`: serves the views of dfs-console on loopback, through the caller's identity.
//!
//! All users of a machine can connect to loopback. The secret is the first part of each path and no cookie,
//! because a browser would send a cookie to every other port of this machine too.

mod counts;
mod pages;
mod removals;

use crate::{
    args,
    shared::{
        admin::Admin,
        failure::{Failure, machine},
    },
};
use dfs_console::{Location, asset};
use dfs_host::monitor::{Endpoint, MetricsAddress, Reply, Scrape, Site};
use pages::Pages;
use rand::{TryRng, rngs::SysRng};
use std::{
    fs::{self, File},
    io::{ErrorKind, Write},
    os::unix::fs::OpenOptionsExt,
    path::Path,
    sync::Arc,
};
use subtle::ConstantTimeEq;
use tokio::{
    sync::{mpsc, oneshot},
    task::LocalSet,
};

/// The port unless another program has it.
const PORT: u16 = 7490;

/// Runs `dfs console`. `identity` is the folder that the command line names.
pub(crate) async fn run(
    args: &args::Console,
    identity: Option<&Path>,
    out: &mut dyn Write,
) -> Result<(), Failure> {
    let mut pages = Pages::new(Admin::of(&args.master).await?, identity);
    let secret = choose_secret(args.secret_file.as_deref())?;
    let endpoint = match listen(args.port.unwrap_or(PORT)).await {
        Err(_) if args.port.is_none() => listen(0).await?,
        bound => bound?,
    };
    let url = endpoint.url();
    writeln!(out, "{url}{secret}/")
        .and_then(|()| out.flush())
        .map_err(machine("print"))?;
    let at = url.trim_start_matches("http://").trim_end_matches('/');
    eprintln!(
        "dfs: open this address in a browser, and do not share it; Ctrl-C ends the console\n     \
         from another machine, first run: ssh -L {}:{at} THIS-MACHINE",
        at.rsplit(':').next().unwrap_or_default()
    );
    let (visits, mut visitors) = mpsc::channel::<Visit>(1);
    let answer = async {
        while let Some((location, reply)) = visitors.recv().await {
            // The browser may have left.
            let _ = reply.send(pages.document(&location).await);
        }
    };
    let passing = choose_secret(None)?;
    let served = endpoint.serve(Arc::new(Admission {
        secret,
        passing,
        visits,
    }));
    LocalSet::new()
        .run_until(async { tokio::join!(served, answer) })
        .await;
    Ok(())
}

async fn listen(port: u16) -> Result<Endpoint, Failure> {
    let address = MetricsAddress::At(format!("127.0.0.1:{port}"));
    let bound = Endpoint::open(Some(&address), None).await.ok().flatten();
    bound.ok_or_else(|| {
        Failure::Declined(format!(
            "port {port} of 127.0.0.1 is taken or not permitted; choose another with --port"
        ))
    })
}

/// The hexadecimal digits of a secret.
const SECRET_DIGITS: usize = 32;

/// A request for a view, and the way back for its document.
type Visit = (Location, oneshot::Sender<String>);

/// The site of the HTTP endpoint.
struct Admission {
    secret: String,
    /// A secret that ends with this process. An open page goes on polling when any user can take the port.
    passing: String,
    visits: mpsc::Sender<Visit>,
}

impl Admission {
    /// The part of a target after the secret, which begins with a slash.
    fn behind<'a>(&self, target: &'a str) -> Option<&'a str> {
        [&self.secret, &self.passing]
            .into_iter()
            .find_map(|secret| {
                let (given, rest) = target.strip_prefix('/')?.split_at_checked(secret.len())?;
                let is_right: bool = given.as_bytes().ct_eq(secret.as_bytes()).into();
                (is_right && rest.starts_with('/')).then_some(rest)
            })
    }
}

impl Site for Admission {
    fn admits(&self, path: &str) -> bool {
        self.behind(path).is_some()
    }

    /// The path of the metrics lacks the secret, so it is never admitted.
    fn measure(&self, _: &mut Scrape<'_>) {}

    fn page(&self, target: &str) -> Option<Reply> {
        let target = self.behind(target)?;
        let Some(location) = Location::parse(target) else {
            let mut asset = asset(target)?;
            if target == "/page.js" {
                asset.body += &format!("home = \"/{}/\";\n", self.passing);
            }
            return Some(asset);
        };
        let (sender, document) = oneshot::channel();
        self.visits.blocking_send((location, sender)).ok()?;
        document.blocking_recv().ok().map(Reply::html)
    }
}

/// A new secret, or that of `file`. A missing file is created with the new one.
fn choose_secret(file: Option<&Path>) -> Result<String, Failure> {
    let mut bytes = [0; SECRET_DIGITS / 2];
    SysRng
        .try_fill_bytes(&mut bytes)
        .map_err(|error| machine("make a secret")(std::io::Error::other(error)))?;
    let new = format!("{:032x}", u128::from_le_bytes(bytes));
    let Some(file) = file else { return Ok(new) };
    let failed = |why: String| {
        Failure::Declined(format!(
            "--secret-file {}: {why}",
            crate::shared::text::shell_word(file)
        ))
    };
    let saved = match File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(file)
    {
        Ok(mut created) => writeln!(created, "{new}").map(|()| new),
        Err(error) if error.kind() == ErrorKind::AlreadyExists => fs::read_to_string(file),
        Err(error) => Err(error),
    };
    let saved = saved.map_err(|error| failed(error.to_string()))?;
    let saved = saved.trim_start_matches('\u{feff}').trim();
    match (SECRET_DIGITS..=256).contains(&saved.len())
        && saved.bytes().all(|byte| byte.is_ascii_alphanumeric())
    {
        true => Ok(saved.to_owned()),
        false => Err(failed(format!(
            "a secret has {SECRET_DIGITS} to 256 letters and digits; name a new file to get one"
        ))),
    }
}
