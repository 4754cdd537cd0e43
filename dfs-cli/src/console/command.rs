//! Runs `dfs console`: connects, prints the address, and answers the browser until a signal ends it.

use super::{
    admission::{self, Admission},
    pages::Pages,
};
use crate::{
    admin::Admin,
    args,
    failure::{Failure, machine},
};
use dfs_host::monitor::{Endpoint, MetricsAddress};
use std::{io::Write, path::Path, sync::Arc};
use tokio::{sync::mpsc, task::LocalSet};

/// The port unless another program has it.
const PORT: u16 = 7490;

/// Runs `dfs console`. `identity` is the folder that the command line names.
pub(crate) async fn run(
    args: &args::Console,
    identity: Option<&Path>,
    out: &mut dyn Write,
) -> Result<(), Failure> {
    let mut pages = Pages::new(Admin::of(&args.master).await?, identity);
    let secret = admission::secret(args.secret_file.as_deref())?;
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
    let (visits, mut visitors) = mpsc::channel::<admission::Visit>(1);
    let answer = async {
        while let Some((location, reply)) = visitors.recv().await {
            // The browser may have left.
            let _ = reply.send(pages.document(&location).await);
        }
    };
    let passing = admission::secret(None)?;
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
