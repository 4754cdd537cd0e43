//! Serves the kubelet's gRPC calls: registration, and the CSI services `Identity` and `Node`.

use super::{
    binds::{self, Binds},
    mounts::Side,
    ownership,
};
use crate::{
    cluster::mount_flags,
    error::{Error, refuse},
};
use futures::future::BoxFuture;
use hyper::{Request, Response, body::Incoming, server::conn::http2, service::service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo};
use nix::mount::MsFlags;
use prost::Message;
use std::{
    collections::BTreeMap, convert::Infallible, fs, os::unix::fs::PermissionsExt, sync::Arc,
    time::Duration,
};
use tokio::{net::UnixListener, task::JoinSet, time::timeout};
use tonic::{
    Code, Status,
    body::Body,
    server::{Grpc, UnaryService},
};
use tonic_prost::ProstCodec;

/// The interval between checks that the socket still exists.
const REBIND_INTERVAL: Duration = Duration::from_secs(5);

/// Values of CSI's enumerations.
const GET_VOLUME_STATS: i32 = 2;
const BYTES: i32 = 1;
const INODES: i32 = 2;
const READER_ONLY: [i32; 2] = [2, 3];
/// The modes of ReadWriteOnce and ReadWriteOncePod.
const SINGLE_WRITER: [i32; 3] = [1, 6, 7];

/// Listens until the future is dropped. Each new socket makes the kubelet register the plugin.
pub(super) async fn serve(binds: Arc<Binds>) -> Result<(), Error> {
    let (socket, mut links) = (binds.0.settings.socket(), JoinSet::new());
    loop {
        let _ = fs::remove_file(&socket);
        let listener = UnixListener::bind(&socket)?;
        fs::set_permissions(&socket, fs::Permissions::from_mode(0o600))?;
        while socket.exists() {
            while links.try_join_next().is_some() {}
            if let Ok(accepted) = timeout(REBIND_INTERVAL, listener.accept()).await {
                let binds = Arc::clone(&binds);
                let service = service_fn(move |request| route(Arc::clone(&binds), request));
                links.spawn(
                    http2::Builder::new(TokioExecutor::new())
                        .serve_connection(TokioIo::new(accepted?.0), service),
                );
            }
        }
    }
}

fn code(error: &Error) -> Code {
    match error {
        Error::Refused(_) => Code::FailedPrecondition,
        Error::Missing(_) => Code::NotFound,
        Error::Published => Code::AlreadyExists,
        Error::Unavailable => Code::Unavailable,
        _ => Code::Internal,
    }
}

/// The function behind one call.
struct Once<F>(Option<F>);

impl<In, Out, F: FnOnce(In) -> Work, Work: Future<Output = Result<Out, Error>> + Send + 'static>
    UnaryService<In> for Once<F>
{
    type Response = Out;
    type Future = BoxFuture<'static, Result<tonic::Response<Out>, Status>>;

    fn call(&mut self, request: tonic::Request<In>) -> Self::Future {
        let work = self.0.take().expect("a unary call has one request")(request.into_inner());
        Box::pin(async {
            work.await
                .map(tonic::Response::new)
                .map_err(|why| Status::new(code(&why), why.to_string()))
        })
    }
}

async fn unary<
    In: Message + Default + 'static,
    Out: Message + 'static,
    Work: Future<Output = Result<Out, Error>> + Send + 'static,
>(
    request: Request<Incoming>,
    work: impl FnOnce(In) -> Work,
) -> Response<Body> {
    Grpc::new(ProstCodec::default())
        .unary(Once(Some(work)), request)
        .await
}

async fn constant(request: Request<Incoming>, reply: impl Message + 'static) -> Response<Body> {
    unary(request, |()| std::future::ready(Ok(reply))).await
}

async fn route(
    binds: Arc<Binds>,
    request: Request<Incoming>,
) -> Result<Response<Body>, Infallible> {
    let name = binds.0.settings.cluster.name.clone();
    Ok(match request.uri().path() {
        "/pluginregistration.Registration/GetInfo" => {
            let (kind, versions) = ("CSIPlugin".to_owned(), vec!["1.0.0".to_owned()]);
            constant(
                request,
                Registration {
                    kind,
                    name,
                    versions,
                },
            )
            .await
        }
        "/pluginregistration.Registration/NotifyRegistrationStatus" => {
            unary(request, |status| registered(binds, status)).await
        }
        "/csi.v1.Identity/GetPluginInfo" => {
            constant(
                request,
                Plugin {
                    name,
                    version: dfs_host::version::get().to_owned(),
                },
            )
            .await
        }
        "/csi.v1.Identity/GetPluginCapabilities" | "/csi.v1.Identity/Probe" => {
            constant(request, ()).await
        }
        "/csi.v1.Node/NodeGetInfo" => constant(request, binds.0.settings.node.clone()).await,
        "/csi.v1.Node/NodeGetCapabilities" => {
            let rpc = Some(Kind {
                value: GET_VOLUME_STATS,
            });
            constant(
                request,
                Capabilities {
                    all: vec![Capability { rpc }],
                },
            )
            .await
        }
        "/csi.v1.Node/NodePublishVolume" => unary(request, |wish| publish(binds, wish)).await,
        "/csi.v1.Node/NodeUnpublishVolume" => {
            unary(request, |one: Published| async move {
                set_notifying(&binds, &one.target, false)?;
                binds::unpublish(one.target.as_ref()).inspect(|()| ownership::UNBOUND.notify_one())
            })
            .await
        }
        "/csi.v1.Node/NodeGetVolumeStats" => unary(request, usage).await,
        other => Status::unimplemented(other).into_http(),
    })
}

async fn registered(binds: Arc<Binds>, status: Registered) -> Result<(), Error> {
    if !status.is_registered {
        tracing::warn!(
            status.error,
            "the kubelet has not registered the driver; trying again"
        );
        fs::remove_file(binds.0.settings.socket())?;
    }
    Ok(())
}

async fn publish(binds: Arc<Binds>, wish: Publish) -> Result<(), Error> {
    let access = wish.access.unwrap_or_default();
    let Some(mount) = access.mount else {
        return refuse("dfs has no block volumes: use volumeMode: Filesystem");
    };
    if let Some(key) = wish.attributes.keys().find(|key| !key.contains('/')) {
        return refuse(format!(
            "remove {key:?} from volumeAttributes: volumeHandle alone names the directory"
        ));
    }
    let mut flags = mount_flags(&mount.flags)?;
    let mode = access.mode.unwrap_or_default().value;
    if READER_ONLY.contains(&mode) {
        flags |= MsFlags::MS_RDONLY;
    }
    // The runtime itself enforces a pod's readOnly, but clears the other flags of a bind (K10).
    let side = match flags.contains(MsFlags::MS_RDONLY) && !wish.is_read_only {
        true => Side::ReadOnly,
        false => Side::Writable,
    };
    let mut options = mount.flags.iter().flat_map(|list| list.split(','));
    let notifies = options.any(|option| option.trim() == "notify");
    if notifies && side == Side::ReadOnly {
        return refuse(
            "the mount option notify needs a writable volume, or readOnly: true in the pod's claim",
        );
    }
    set_notifying(&binds, &wish.target, notifies)?;
    flags.extend(wish.is_read_only.then_some(MsFlags::MS_RDONLY));
    let directory = binds
        .open_for((side, &wish.handle), wish.target.as_ref())
        .await?;
    let _claiming = match SINGLE_WRITER.contains(&mode) && !flags.contains(MsFlags::MS_RDONLY) {
        true => Some(ownership::claim(&binds, &directory).await?),
        false => None,
    };
    binds.publish(&directory, wish.target.as_ref(), flags)
}

/// Records whether the volume at `target` has the option `notify`. The node's mount has it while any volume does.
fn set_notifying(binds: &Binds, target: &str, notifies: bool) -> std::io::Result<()> {
    let folder = binds.0.settings.own("notify");
    let number = target.bytes().fold(0, |all, next| {
        dfs_proto::checksum::mix(all ^ u64::from(next))
    });
    let entry = folder.join(format!("{number:016x}"));
    match notifies {
        true => fs::create_dir_all(folder).and_then(|()| fs::write(entry, target)),
        false if entry.exists() => fs::remove_file(entry),
        false => Ok(()),
    }
}

async fn usage(one: Published) -> Result<Usages, Error> {
    if dfs_host::procfs::mounts::at(one.target.as_ref())?.is_none() {
        return Err(Error::Missing(format!("no volume is at {}", one.target)));
    }
    let space =
        binds::in_time(move || binds::space(&binds::open_path(one.target.as_ref())?)).await?;
    let of = |unit, size: u64, [total, free, available]: [u64; 3]| {
        let scaled = |count: u64| count.saturating_mul(size).min(i64::MAX.cast_unsigned());
        Usage {
            available: scaled(available),
            total: scaled(total),
            used: scaled(total.saturating_sub(free)),
            unit,
        }
    };
    let bytes = of(
        BYTES,
        space.fragment_size(),
        [
            space.blocks(),
            space.blocks_free(),
            space.blocks_available(),
        ],
    );
    Ok(Usages {
        all: vec![
            bytes,
            of(
                INODES,
                1,
                [space.files(), space.files_free(), space.files_available()],
            ),
        ],
    })
}

/// `PluginInfo`.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Registration {
    #[prost(string, tag = "1")]
    pub(super) kind: String,
    #[prost(string, tag = "2")]
    pub(super) name: String,
    #[prost(string, repeated, tag = "4")]
    pub(super) versions: Vec<String>,
}

/// `RegistrationStatus`.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Registered {
    #[prost(bool, tag = "1")]
    pub(super) is_registered: bool,
    #[prost(string, tag = "2")]
    pub(super) error: String,
}

/// `GetPluginInfoResponse`.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Plugin {
    #[prost(string, tag = "1")]
    pub(super) name: String,
    #[prost(string, tag = "2")]
    pub(super) version: String,
}

/// `NodeServiceCapability.RPC` and `VolumeCapability.AccessMode`.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Kind {
    #[prost(int32, tag = "1")]
    pub(super) value: i32,
}

/// `NodeServiceCapability`.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Capability {
    #[prost(message, optional, tag = "1")]
    pub(super) rpc: Option<Kind>,
}

/// `NodeGetCapabilitiesResponse`.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Capabilities {
    #[prost(message, repeated, tag = "1")]
    pub(super) all: Vec<Capability>,
}

/// `VolumeCapability.MountVolume`.
#[derive(Clone, PartialEq, Message)]
pub(super) struct MountVolume {
    #[prost(string, repeated, tag = "2")]
    pub(super) flags: Vec<String>,
}

/// `VolumeCapability`.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Access {
    #[prost(message, optional, tag = "2")]
    pub(super) mount: Option<MountVolume>,
    #[prost(message, optional, tag = "3")]
    pub(super) mode: Option<Kind>,
}

/// `NodePublishVolumeRequest`.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Publish {
    #[prost(string, tag = "1")]
    pub(super) handle: String,
    #[prost(string, tag = "4")]
    pub(super) target: String,
    #[prost(message, optional, tag = "5")]
    pub(super) access: Option<Access>,
    #[prost(bool, tag = "6")]
    pub(super) is_read_only: bool,
    #[prost(btree_map = "string, string", tag = "8")]
    pub(super) attributes: BTreeMap<String, String>,
}

/// `NodeUnpublishVolumeRequest` and `NodeGetVolumeStatsRequest`.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Published {
    #[prost(string, tag = "2")]
    pub(super) target: String,
}

/// `VolumeUsage`.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Usage {
    #[prost(uint64, tag = "1")]
    pub(super) available: u64,
    #[prost(uint64, tag = "2")]
    pub(super) total: u64,
    #[prost(uint64, tag = "3")]
    pub(super) used: u64,
    #[prost(int32, tag = "4")]
    pub(super) unit: i32,
}

/// `NodeGetVolumeStatsResponse`.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Usages {
    #[prost(message, repeated, tag = "1")]
    pub(super) all: Vec<Usage>,
}
