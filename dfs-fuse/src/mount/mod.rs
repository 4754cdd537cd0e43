//! Mount lifecycle: a supervisor, and its children that mount, serve, hand over and unmount.

mod activity;
mod apart;
mod channel;
mod device;
mod error;
mod handover;
mod health;
mod monitor;
mod notify;
mod options;
mod point;
pub mod program;
mod relay;
mod report;
mod requests;
mod serve;
mod start;
mod subdir;
mod succeed;
mod supervisor;
