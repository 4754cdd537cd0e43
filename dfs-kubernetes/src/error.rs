//! The driver's failures. Their text becomes an event of the claim, volume or pod.

use dfs_proto::{error::FsError, wire::DialError};

/// Why a step has failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    /// A person must act. The text has the remedy.
    #[error("{0}")]
    Refused(String),
    /// Like `Refused`, for a volume without its directory.
    #[error("{0}")]
    Missing(String),
    #[error("the volume is published with other options; create the pod again")]
    Published,
    #[error("dfs does not answer on this node: see `dfs status`, and the log of its pod dfs-node")]
    Unavailable,
    #[error(transparent)]
    Settings(#[from] dfs_host::settings::SettingsError),
    #[error("dfs: {0}; see `dfs status`")]
    Client(#[from] dfs_client::Error),
    #[error("dfs: {0}")]
    Master(#[from] FsError),
    #[error("dfs: {0}; see `dfs status`, or apply the output of `dfs kubernetes` again")]
    Dial(#[from] DialError),
    #[error("dfs: the master did not answer: {0}; see `dfs status`")]
    Call(#[from] tarpc::client::RpcError),
    #[error("Kubernetes: {0}")]
    Api(Box<kube::Error>),
    #[error(transparent)]
    Io(#[from] std::io::Error),
    #[error(transparent)]
    System(#[from] nix::Error),
    #[error(transparent)]
    Name(#[from] dfs_proto::name::NameError),
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    #[error(transparent)]
    Task(#[from] tokio::task::JoinError),
}

impl From<kube::Error> for Error {
    fn from(error: kube::Error) -> Error {
        Error::Api(Box::new(error))
    }
}

pub(crate) fn refuse<T>(why: impl Into<String>) -> Result<T, Error> {
    Err(Error::Refused(why.into()))
}
