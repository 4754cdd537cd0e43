//! Bounds the descriptions that minions and clients give of themselves (T11).
//!
//! The master adds up the figures and forwards the texts to mounts and terminals. Without bounds,
//! one peer could overflow the sums, or make every roster and status too large for a message.

use dfs_proto::{
    error::FsError,
    minion::{
        Description, DiskState, Heartbeat, Observation, REPORT_PAGE_MAX, Registration, Report,
    },
    mount::MountHealth,
    session::{BadReplica, SessionHello},
};

/// Maximum disks of one minion; the largest enclosures hold about a hundred.
const DISKS_MAX: usize = 256;
/// Maximum addresses of one minion.
const ADDRESSES_MAX: usize = 16;
/// Maximum bytes of an address: the longest path of a socket.
const ADDRESS_BYTES_MAX: usize = 4096;
/// Longer names, paths and error messages are truncated.
const TEXT_BYTES_MAX: usize = 512;
/// A session's longer host or purpose is truncated. A DNS name has at most 253 bytes.
const SESSION_TEXT_BYTES_MAX: usize = 255;
/// Larger sizes and counts of a disk are capped: 4 PiB.
const FIGURE_MAX: u64 = 1 << 52;

/// Rejects an oversized registration, and trims its texts and figures.
pub(crate) fn registration(registration: &mut Registration) -> Result<(), FsError> {
    at_most(registration.addresses.len(), ADDRESSES_MAX, "addresses")?;
    for address in &mut registration.addresses {
        trim(address, ADDRESS_BYTES_MAX);
    }
    trim(&mut registration.host, TEXT_BYTES_MAX);
    trim(&mut registration.rack, TEXT_BYTES_MAX);
    trim(&mut registration.build, TEXT_BYTES_MAX);
    disks(&mut registration.disks)
}

/// Rejects an oversized heartbeat, and trims its texts and figures.
pub(crate) fn heartbeat(heartbeat: &mut Heartbeat) -> Result<(), FsError> {
    at_most(heartbeat.volumes.len(), DISKS_MAX, "volumes")?;
    at_most(heartbeat.changed.len(), REPORT_PAGE_MAX, "changed replicas")?;
    at_most(heartbeat.lost.len(), REPORT_PAGE_MAX, "lost replicas")?;
    for finished in &mut heartbeat.finished {
        if let Err(why) = &mut finished.outcome {
            trim(why, TEXT_BYTES_MAX);
        }
    }
    disks(&mut heartbeat.disks)
}

/// Rejects an oversized page of a report.
pub(crate) fn report(report: &Report) -> Result<(), FsError> {
    at_most(report.replicas.len(), REPORT_PAGE_MAX, "replicas")
}

/// Rejects an oversized description.
pub(crate) fn description(description: &Description) -> Result<(), FsError> {
    at_most(description.drains.len(), DISKS_MAX, "drains")?;
    at_most(description.open.len(), REPORT_PAGE_MAX, "open blocks")
}

/// Rejects an oversized observation.
pub(crate) fn observation(observation: &Observation) -> Result<(), FsError> {
    at_most(observation.disks.len(), DISKS_MAX, "disks")?;
    at_most(observation.open.len(), REPORT_PAGE_MAX, "open blocks")?;
    at_most(observation.read.len(), REPORT_PAGE_MAX, "read blocks")
}

/// Checks the length of a list of disks.
pub(crate) fn disk_count(count: usize) -> Result<(), FsError> {
    at_most(count, DISKS_MAX, "disks")
}

/// Trims the texts and figures of a mount's report.
pub(crate) fn mount(health: &mut MountHealth) {
    trim(&mut health.point, SESSION_TEXT_BYTES_MAX);
    trim(&mut health.build, SESSION_TEXT_BYTES_MAX);
    health.crashes = health.crashes.min(FIGURE_MAX);
}

/// Trims the texts of a new session.
pub(crate) fn hello(hello: &mut SessionHello) {
    trim(&mut hello.host, SESSION_TEXT_BYTES_MAX);
    trim(&mut hello.purpose, SESSION_TEXT_BYTES_MAX);
}

/// Trims the reasons in a client's report, which the master logs.
pub(crate) fn bad_replicas(bad: &mut [BadReplica]) {
    for replica in bad {
        trim(&mut replica.why, TEXT_BYTES_MAX);
    }
}

fn disks(disks: &mut [DiskState]) -> Result<(), FsError> {
    at_most(disks.len(), DISKS_MAX, "disks")?;
    for disk in disks {
        trim(&mut disk.path, TEXT_BYTES_MAX);
        if let Some(why) = &mut disk.failed {
            trim(why, TEXT_BYTES_MAX);
        }
        disk.bytes_total = disk.bytes_total.min(FIGURE_MAX);
        disk.bytes_free = disk.bytes_free.min(FIGURE_MAX);
        disk.bytes_used = disk.bytes_used.min(FIGURE_MAX);
        disk.blocks = disk.blocks.min(FIGURE_MAX);
    }
    Ok(())
}

fn at_most(count: usize, most: usize, items: &str) -> Result<(), FsError> {
    match count <= most {
        true => Ok(()),
        false => Err(FsError::Invalid(format!(
            "a minion may list at most {most} {items}, not {count}"
        ))),
    }
}

/// Truncates a text, and replaces the characters that would control a terminal.
fn trim(text: &mut String, bytes: usize) {
    *text = text[..text.floor_char_boundary(bytes)].replace(char::is_control, "?");
}
