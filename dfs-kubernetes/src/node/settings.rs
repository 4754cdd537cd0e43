//! The settings of a node, and its paths below the kubelet's folder.

use crate::cluster;
use std::path::PathBuf;

#[derive(Debug, Clone, clap::Args)]
pub(crate) struct Settings {
    #[command(flatten)]
    pub(super) cluster: cluster::Settings,
    /// The node's name
    #[arg(long, env = "DFS_NODE")]
    pub(super) node: String,
    /// The kubelet's folder
    #[arg(long, env = "DFS_KUBELET")]
    pub(super) kubelet: PathBuf,
}

impl Settings {
    /// A path in the driver's own folder.
    pub(super) fn own(&self, name: &str) -> PathBuf {
        self.kubelet
            .join("plugins")
            .join(&self.cluster.name)
            .join(name)
    }

    /// The folder in which the kubelet makes the pods' volumes.
    pub(super) fn pods(&self) -> PathBuf {
        self.kubelet.join("pods")
    }

    /// The kubelet sends this path as the HTTP/2 authority, which parses only with an `@` in it.
    pub(super) fn socket(&self) -> PathBuf {
        self.kubelet
            .join(format!("plugins_registry/{}@csi.sock", self.cluster.name))
    }
}
