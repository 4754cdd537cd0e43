//! Gets, sets, lists and removes extended attributes. The `acl` module sets and removes ACLs.

use crate::{
    namespace::directory,
    quota::account::{self, Growth},
    tables::{
        damage::Damage,
        key::{Key, all},
        level::{self, Level},
        rows::{InodeRow, XattrRow},
        txn::{Rows, Txn},
    },
};
use bytes::Bytes;
use dfs_proto::{
    attr::Attr,
    change::{XATTR_VALUE_BYTES_MAX, XattrMode},
    error::FsError,
    id::InodeId,
    time::Timestamp,
};

/// The longest name, in bytes (XATTR_NAME_MAX).
const NAME_BYTES_MAX: u32 = 255;

/// The longest list of names that listxattr(2) can give, in bytes (XATTR_LIST_MAX).
const LIST_BYTES_MAX: usize = 65536;

/// The size up to which an inode's names and values may grow together: sixteen of the largest values.
const TOTAL_BYTES_MAX: u64 = 1 << 20;

/// The bytes of an inode's attributes that no quota counts. Usual labels and ACLs thus fit a full quota.
pub const FREE_BYTES: u64 = 256;

/// The size of all names and values of an inode.
pub fn total_bytes(read: &impl Rows, inode: InodeId) -> Result<u64, Damage> {
    let range = all::xattrs(inode).prefix();
    let sizes = read.page(range, usize::MAX, |key, row: XattrRow| match key {
        Key::Xattr { name, .. } => (name.len() + row.0.len()) as u64,
        _ => unreachable!("the range is of attributes"),
    })?;
    Ok(sizes.iter().sum())
}

/// Makes a `change` of an inode's attributes, and counts it in the quota. Only growth can fail, so
/// attributes from before format level 11 stay usable. They count from their first growth.
pub fn charged(
    txn: &mut Txn<'_>,
    inode: InodeId,
    change: impl FnOnce(&mut Txn<'_>) -> Result<Attr, FsError>,
) -> Result<Attr, FsError> {
    if !level::has(txn, Level::QUOTA_RULES)? {
        return change(txn);
    }
    let before = total_bytes(txn, inode)?;
    let attr = change(txn)?;
    let after = total_bytes(txn, inode)?;
    let mut bytes = after.saturating_sub(FREE_BYTES);
    if after <= before {
        bytes = bytes.min(account::charge(txn, inode)?);
    } else if after > TOTAL_BYTES_MAX {
        let why = "an inode's attributes are limited to 1 MiB in total";
        return Err(FsError::NoSpace(why.to_owned()));
    }
    let quota = directory::inode(txn, inode)?.quota;
    account::set_charge(txn, (inode, quota), bytes, Growth::Limited).map(|()| attr)
}

/// Counts the inherited or restored attributes of a new inode in its quota.
pub fn charge_new(
    txn: &mut Txn<'_>,
    inode: InodeId,
    row: &InodeRow,
    growth: Growth,
) -> Result<(), FsError> {
    if row.xattrs == 0 || !level::has(txn, Level::QUOTA_RULES)? {
        return Ok(());
    }
    let bytes = total_bytes(txn, inode)?.saturating_sub(FREE_BYTES);
    account::set_charge(txn, (inode, row.quota), bytes, growth)
}

/// Sets an attribute.
pub fn set(
    txn: &mut Txn<'_>,
    now: Timestamp,
    inode: InodeId,
    name: &[u8],
    value: &Bytes,
    mode: XattrMode,
) -> Result<Attr, FsError> {
    let mut row = directory::inode(txn, inode)?;
    check_name(name)?;
    if value.len() > usize::try_from(XATTR_VALUE_BYTES_MAX).expect("65536") {
        return Err(FsError::TooLong(XATTR_VALUE_BYTES_MAX));
    }
    let exists = row.xattrs > 0 && txn.has::<XattrRow>((inode, name))?;
    match (mode, exists) {
        (XattrMode::Create, true) => return Err(FsError::Exists),
        (XattrMode::Replace, false) => return Err(FsError::NoAttribute),
        _ => put(txn, inode, &mut row, name, value, exists)?,
    }
    row.touch(txn.moment(now));
    txn.put(inode, &row);
    Ok(row.attr(inode))
}

/// Writes an attribute, and counts it unless it already `exists`. The caller writes the inode's
/// row.
pub fn put(
    txn: &mut Txn<'_>,
    inode: InodeId,
    row: &mut InodeRow,
    name: &[u8],
    value: &Bytes,
    exists: bool,
) -> Result<(), FsError> {
    if !exists {
        let taken = match row.xattrs {
            0 => 0,
            _ => list_bytes(&names(txn, inode)?),
        };
        if taken + name.len() + 1 > LIST_BYTES_MAX {
            return Err(FsError::NoSpace(
                "an inode's attribute names are limited to 64 KiB in total".to_owned(),
            ));
        }
        row.xattrs += 1;
    }
    txn.put((inode, name), &XattrRow(value.clone()));
    Ok(())
}

/// Deletes an existing attribute. The caller writes the inode's row.
pub fn drop(txn: &mut Txn<'_>, inode: InodeId, row: &mut InodeRow, name: &[u8]) {
    txn.delete::<XattrRow>((inode, name));
    row.xattrs = row.xattrs.saturating_sub(1);
}

/// Removes an attribute.
pub fn remove(
    txn: &mut Txn<'_>,
    now: Timestamp,
    inode: InodeId,
    name: &[u8],
) -> Result<Attr, FsError> {
    let mut row = directory::inode(txn, inode)?;
    check_name(name)?;
    if !txn.has::<XattrRow>((inode, name))? {
        return Err(FsError::NoAttribute);
    }
    drop(txn, inode, &mut row, name);
    row.touch(txn.moment(now));
    txn.put(inode, &row);
    Ok(row.attr(inode))
}

/// The value of an attribute.
pub fn get(read: &impl Rows, inode: InodeId, name: &[u8]) -> Result<Bytes, FsError> {
    directory::inode(read, inode)?;
    check_name(name)?;
    let row = read.row::<XattrRow>((inode, name))?;
    row.map(|row| row.0).ok_or(FsError::NoAttribute)
}

/// The names of all attributes.
pub fn list(read: &impl Rows, inode: InodeId) -> Result<Vec<Bytes>, FsError> {
    let row = directory::inode(read, inode)?;
    if row.xattrs == 0 {
        return Ok(Vec::new());
    }
    Ok(names(read, inode)?)
}

fn names(read: &impl Rows, inode: InodeId) -> Result<Vec<Bytes>, Damage> {
    let range = all::xattrs(inode).prefix();
    read.page(range, usize::MAX, |key, _: XattrRow| match key {
        Key::Xattr { name, .. } => Bytes::copy_from_slice(name),
        _ => unreachable!("the range is of attributes"),
    })
}

fn list_bytes(names: &[Bytes]) -> usize {
    names.iter().map(|name| name.len() + 1).sum()
}

fn check_name(name: &[u8]) -> Result<(), FsError> {
    if name.len() > usize::try_from(NAME_BYTES_MAX).expect("255") {
        return Err(FsError::TooLong(NAME_BYTES_MAX));
    }
    if name.is_empty() || name.contains(&0) {
        return Err(FsError::Invalid(
            "the attribute name is empty or contains NUL".to_owned(),
        ));
    }
    Ok(())
}
