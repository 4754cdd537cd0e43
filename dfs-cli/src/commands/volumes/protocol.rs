//! Speaks Docker's protocol for volume plugins, which Podman uses too: JSON over HTTP on a Unix socket.

use super::{
    error::Error,
    plugin::Plugin,
    settings::SOCKET,
    store::{Options, Store, is_name},
};
use crate::shared::failure::{Failure, machine};
use chrono::{DateTime, Utc};
use dfs_host::{notify, paths, signals, task};
use dfs_proto::volume::Standing;
use http_body_util::{BodyExt, Limited};
use hyper::{
    Request, Response, StatusCode, body::Incoming, header::CONTENT_TYPE, server::conn::http1,
    service::service_fn,
};
use hyper_util::rt::TokioIo;
use nix::sys::stat::{Mode, umask};
use serde::Deserialize;
use serde_json::{Value, json};
use std::{
    collections::BTreeMap,
    fs, io,
    os::{fd::AsFd, unix::net},
    pin::pin,
    sync::Arc,
    time::Duration,
};
use tokio::{
    net::{UnixListener, UnixStream},
    time::timeout,
};
use tokio_util::{sync::CancellationToken, task::TaskTracker};

/// The longest wait for the accepted requests at a stop.
const STOP_TIME: Duration = Duration::from_secs(30);

const BODY_BYTES_MAX: usize = 64 << 10;

/// The arguments of all calls.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Arguments {
    name: String,
    #[serde(rename = "ID")]
    id: String,
    opts: Option<BTreeMap<String, String>>,
}

/// systemd passes its socket as the standard input, so the socket outlasts this process.
fn listener() -> io::Result<UnixListener> {
    let mut listener = net::UnixListener::from(io::stdin().as_fd().try_clone_to_owned()?);
    if !listener
        .local_addr()
        .is_ok_and(|own| own.as_pathname().is_some())
    {
        let path = paths::rooted(SOCKET);
        fs::create_dir_all(path.parent().expect("the socket is in a folder"))?;
        // The bind reports a file that stays.
        let _ = fs::remove_file(&path);
        listener = net::UnixListener::bind(path)?;
    }
    listener.set_nonblocking(true)?;
    UnixListener::from_std(listener)
}

/// Serves the volumes until a signal. The accepted requests still get their answers, because Docker repeats a
/// broken call without its arguments. New ones wait in systemd's socket for the next process.
pub(super) async fn serve(store: Store) -> Result<(), Failure> {
    umask(Mode::from_bits_truncate(0o022));
    let listener = listener().map_err(machine(format!("listen on {SOCKET}")))?;
    let (plugin, stop, requests) = (Plugin::new(store), signals::shutdown(), TaskTracker::new());
    task::spawn(plugin.clone().follow());
    notify::ready();
    while let Some(accepted) = stop.run_until_cancelled(listener.accept()).await {
        let (stream, _) = accepted.map_err(machine("accept an engine"))?;
        task::spawn(requests.track_future(converse(plugin.clone(), stream, stop.clone())));
    }
    requests.close();
    let _ = timeout(STOP_TIME, requests.wait()).await;
    Ok(())
}

async fn converse(
    plugin: Arc<Plugin>,
    stream: UnixStream,
    stop: CancellationToken,
) -> hyper::Result<()> {
    let service = service_fn(move |request| respond(plugin.clone(), request));
    let mut builder = http1::Builder::new();
    let mut link = pin!(
        builder
            .header_read_timeout(None)
            .serve_connection(TokioIo::new(stream), service)
    );
    tokio::select! {
        biased;
        ended = &mut link => return ended,
        () = stop.cancelled() => link.as_mut().graceful_shutdown(),
    }
    link.await
}

async fn respond(
    plugin: Arc<Plugin>,
    request: Request<Incoming>,
) -> hyper::http::Result<Response<String>> {
    let call = request.uri().path().to_owned();
    let answered = async { answer(&plugin, &call, arguments(request.into_body()).await?).await };
    let (status, reply) = match answered.await {
        Ok(reply) => (StatusCode::OK, reply),
        Err(error) => (
            StatusCode::INTERNAL_SERVER_ERROR,
            json!({ "Err": error.to_string() }),
        ),
    };
    Response::builder()
        .status(status)
        .header(CONTENT_TYPE, "application/vnd.docker.plugins.v1.2+json")
        .body(reply.to_string())
}

async fn arguments(body: Incoming) -> Result<Arguments, Error> {
    let body = Limited::new(body, BODY_BYTES_MAX).collect().await;
    let body = body
        .map_err(|why| Error::Request(why.to_string()))?
        .to_bytes();
    match body.trim_ascii() {
        b"" | b"null" => Ok(Arguments::default()),
        text => serde_json::from_slice(text).map_err(|why| Error::Request(why.to_string())),
    }
}

/// Adds the details of `docker volume inspect`.
async fn describe(plugin: &Arc<Plugin>, name: String, mut volume: Value) -> Value {
    if let Some((born, tenure)) = plugin.describe(name).await {
        let owner = match tenure.standing {
            Standing::Plain | Standing::Free => "none".to_owned(),
            Standing::Shared => "shared".to_owned(),
            Standing::Owned => "this machine".to_owned(),
            Standing::Foreign | Standing::Lost => tenure.moved_to.unwrap_or_default(),
        };
        volume["CreatedAt"] = json!(DateTime::<Utc>::from(born).to_rfc3339());
        volume["Status"] = json!({ "Owner": owner, "Details": "dfs volumes list" });
    }
    volume
}

async fn answer(plugin: &Arc<Plugin>, call: &str, arguments: Arguments) -> Result<Value, Error> {
    let Arguments { name, id, opts } = arguments;
    let volume =
        |name: &str| json!({ "Name": name, "Mountpoint": plugin.path(name).to_string_lossy() });
    let (named, done) = (volume(&name), |()| json!({}));
    match call.strip_prefix("/VolumeDriver.").unwrap_or(call) {
        "/Plugin.Activate" => Ok(json!({ "Implements": ["VolumeDriver"] })),
        "Capabilities" => Ok(json!({ "Capabilities": { "Scope": "global" } })),
        "List" => {
            let all = Value::from_iter(plugin.list().await.iter().map(|name| volume(name)));
            Ok(json!({ "Volumes": all }))
        }
        // Docker repeats a call in this way after a crash. A denial would make Docker create a local volume.
        "Get" if name.is_empty() => Ok(json!({ "Volume": named })),
        "Get" if plugin.has(&name).await => {
            Ok(json!({ "Volume": describe(plugin, name, named).await }))
        }
        // Podman creates a volume only after these words.
        "Get" => Err(Error::Missing(name)),
        _ if !is_name(&name) => Err(Error::Name(name)),
        "Create" => plugin
            .create(name, Options::of(opts.unwrap_or_default())?)
            .await
            .map(done),
        "Remove" => plugin.remove(name).await.map(done),
        "Path" => Ok(named),
        "Mount" => plugin.mount(name, &id).await.map(|()| named),
        "Unmount" => plugin.unmount(name, &id).await.map(done),
        other => Err(Error::Request(format!("{other:?}"))),
    }
}
