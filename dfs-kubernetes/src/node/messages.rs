//! The used fields of the messages of CSI 1 and of the kubelet's plugin registration.

use prost::Message;
use std::collections::BTreeMap;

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
