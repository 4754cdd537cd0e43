//! Default quotas: a directory gives an ordinary quota to each of its subdirectories.
//!
//! A subdirectory has its parent's default or an exception, or the parent awaits propagation. A directory
//! that moves away loses the default, because users could otherwise nest quotas without end.

use super::{
    account::{Growth, Shift},
    count, set,
};
use crate::tables::{
    damage::Damage,
    key::{Key, KeyRange, all},
    level::{self, Level},
    rows::{DirentRow, InodeRow, QuotaRow, QuotaRuleRow},
    txn::{Rows, Txn},
};
use dfs_proto::{
    error::FsError,
    id::InodeId,
    name::Name,
    service::{QuotaOrigin, QuotaRule, UndoRequest},
    view::Limits,
};
use serde::{Deserialize, Serialize};

/// A change of a directory's quota rule.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum QuotaRuleChange {
    /// Sets or removes the default for its subdirectories.
    Each(Option<Limits>),
    /// Gives it a quota that outlasts any default, as the mark of a client's subtree.
    Mark,
    /// Replaces its own limits with its parent's default, or with none.
    Reset {
        /// Whether its quota marks a client's subtree.
        is_mark: bool,
    },
}

/// The change that makes a directory agree with its parent's default.
#[derive(Clone, Copy, Debug)]
pub enum Due {
    /// The directory gets these limits.
    Give(Limits),
    /// The directory loses the limits of an earlier default.
    Withdraw,
}

/// A directory's rule.
pub fn rule(read: &impl Rows, directory: InodeId) -> Result<QuotaRuleRow, Damage> {
    Ok(read.row(directory)?.unwrap_or_default())
}

fn store(txn: &mut Txn<'_>, directory: InodeId, rule: QuotaRuleRow) {
    match rule == QuotaRuleRow::default() {
        true => txn.delete::<QuotaRuleRow>(directory),
        false => txn.put(directory, &rule),
    }
}

fn own(read: &impl Rows, directory: InodeId) -> Result<Option<QuotaRow>, Damage> {
    Ok(read.row::<QuotaRow>(directory)?.filter(|own| !own.removed))
}

/// The default for the subdirectories of `parent`.
pub fn of(read: &impl Rows, parent: InodeId) -> Result<Option<Limits>, Damage> {
    Ok(rule(read, parent)?.each)
}

/// The default of a directory's parent.
fn offered(read: &impl Rows, directory: InodeId) -> Result<Option<Limits>, Damage> {
    match read.row::<InodeRow>(directory)? {
        Some(row) if directory != InodeId::ROOT => of(read, row.parent),
        _ => Ok(None),
    }
}

/// Whether a directory has a rule, or its parent has a default.
pub fn concerns(read: &impl Rows, directory: InodeId) -> Result<bool, Damage> {
    Ok(read.has::<QuotaRuleRow>(directory)? || offered(read, directory)?.is_some())
}

/// At most `limit` rules of directories after `after`.
pub fn page(read: &impl Rows, after: InodeId, limit: usize) -> Result<Vec<QuotaRule>, Damage> {
    let range = KeyRange::after(all::quota_rules(), Key::QuotaRule(after));
    read.page(range, limit, |key, row: QuotaRuleRow| match key {
        Key::QuotaRule(directory) => QuotaRule {
            directory,
            each: row.each,
            origin: row.origin,
        },
        _ => unreachable!("the range is of quota rules"),
    })
}

/// The change that an inode still needs, if any.
pub fn due(read: &impl Rows, inode: InodeId, row: &InodeRow) -> Result<Option<Due>, Damage> {
    if !row.is_directory() || row.quota.is_none() || row.links == 0 || inode == InodeId::ROOT {
        return Ok(None);
    }
    let limits = || Ok::<_, Damage>(own(read, inode)?.map(|own| own.limits));
    Ok(match (rule(read, inode)?.origin, of(read, row.parent)?) {
        (QuotaOrigin::Default, None) => Some(Due::Withdraw),
        (QuotaOrigin::Default, Some(each)) if limits()? != Some(each) => Some(Due::Give(each)),
        (QuotaOrigin::Own, Some(each)) if limits()?.unwrap_or_default() == Limits::default() => {
            Some(Due::Give(each))
        }
        _ => None,
    })
}

/// Makes the change that is [`due`]. The caller writes the inode's row and books the shift.
pub fn follow(
    txn: &mut Txn<'_>,
    shift: &mut Shift,
    (inode, row): (InodeId, &mut InodeRow),
) -> Result<(), Damage> {
    let Some(due) = due(txn, inode, row)? else {
        return Ok(());
    };
    let mut rule = rule(txn, inode)?;
    let (limits, origin) = match due {
        Due::Give(limits) => (limits, QuotaOrigin::Default),
        Due::Withdraw => (Limits::default(), QuotaOrigin::Own),
    };
    match (due, own(txn, inode)?) {
        (Due::Withdraw, None) => {}
        (Due::Withdraw, Some(quota)) if !rule.is_mark && rule.each.is_none() => {
            set::detach(txn, shift, (inode, row), quota)?;
        }
        (_, Some(quota)) => {
            // An earlier quota without limits is usually a mark.
            rule.is_mark |= rule.origin == QuotaOrigin::Own;
            txn.put(inode, &QuotaRow { limits, ..quota });
        }
        // After a failure, the pending recount passes this directory again.
        (Due::Give(_), None) => _ = set::attach(txn, shift, (inode, row), limits)?,
    }
    store(txn, inode, QuotaRuleRow { origin, ..rule });
    Ok(())
}

/// Like [`follow`], and books the shift.
pub fn follow_now(txn: &mut Txn<'_>, inode: InodeId, row: &mut InodeRow) -> Result<(), FsError> {
    let mut shift = Shift::default();
    follow(txn, &mut shift, (inode, row))?;
    shift.book(txn, Growth::Counted)
}

/// Exempts a directory from the default of its `parent`, if there is one.
pub fn exempt(txn: &mut Txn<'_>, parent: InodeId, directory: InodeId) -> Result<(), Damage> {
    if of(txn, parent)?.is_some() {
        except(txn, directory)?;
    }
    Ok(())
}

fn except(txn: &mut Txn<'_>, directory: InodeId) -> Result<(), Damage> {
    let (origin, rule) = (QuotaOrigin::Exception, rule(txn, directory)?);
    store(txn, directory, QuotaRuleRow { origin, ..rule });
    Ok(())
}

/// Sets or removes a directory's own limits, which override a default.
pub fn set_own(
    txn: &mut Txn<'_>,
    directory: InodeId,
    limits: Option<Limits>,
) -> Result<(), FsError> {
    let QuotaRuleRow {
        origin, is_mark, ..
    } = rule(txn, directory)?;
    match limits {
        Some(limits) => {
            if origin == QuotaOrigin::Default || offered(txn, directory)?.is_some() {
                except(txn, directory)?;
            }
            set::set(txn, directory, limits)
        }
        None if concerns(txn, directory)? => {
            change(txn, directory, QuotaRuleChange::Reset { is_mark })
        }
        None => set::remove(txn, directory),
    }
}

/// Changes a directory's rule. Its subdirectories follow in steps.
pub fn change(
    txn: &mut Txn<'_>,
    directory: InodeId,
    change: QuotaRuleChange,
) -> Result<(), FsError> {
    let (mut rule, mut shift) = (rule(txn, directory)?, Shift::default());
    let limits = own(txn, directory)?.unwrap_or_default().limits;
    set::set(txn, directory, limits)?;
    let row = txn.row::<InodeRow>(directory)?;
    let mut row = row.ok_or(FsError::Stale(directory))?;
    match change {
        QuotaRuleChange::Each(each) => {
            if each.is_some() {
                set::check_depth(txn, Some(directory))?;
                exempt_conflicts(txn, directory, row.uid)?;
            }
            count::again(txn, &mut shift, directory, row.quota, false)?;
            rule.each = each;
        }
        QuotaRuleChange::Mark => rule.is_mark = true,
        QuotaRuleChange::Reset { is_mark } if offered(txn, directory)?.is_some() => {
            (rule.origin, rule.is_mark) = (QuotaOrigin::Default, is_mark);
        }
        QuotaRuleChange::Reset { is_mark } => {
            (rule.origin, rule.is_mark) = (QuotaOrigin::Own, is_mark);
            store(txn, directory, rule);
            return match is_mark || rule.each.is_some() {
                true => set::set(txn, directory, Limits::default()),
                false => set::remove(txn, directory),
            };
        }
    }
    store(txn, directory, rule);
    follow(txn, &mut shift, (directory, &mut row))?;
    txn.put(directory, &row);
    shift.book(txn, Growth::Counted)
}

/// Exempts an existing directory of conflicts, which has the owner of its parent.
fn exempt_conflicts(txn: &mut Txn<'_>, parent: InodeId, uid: u32) -> Result<(), Damage> {
    if let Some(entry) = txn.row::<DirentRow>((parent, &Name::conflicts()))?
        && let Some(row) = txn.row::<InodeRow>(entry.inode)?
        && row.is_directory()
        && row.uid == uid
        && own(txn, entry.inode)?.is_none()
    {
        except(txn, entry.inode)?;
    }
    Ok(())
}

/// The rule and the limits that return with the directory `source`. A copy under a new name gets neither.
pub fn returning(
    read: &impl Rows,
    request: &UndoRequest,
    source: InodeId,
) -> Result<(QuotaRuleRow, Option<Limits>), Damage> {
    if request.new_name.is_some() || !level::has(read, Level::QUOTA_RULES)? {
        return Ok((QuotaRuleRow::default(), None));
    }
    let mut rule = rule(read, source)?;
    let limits = own(read, source)?.map(|own| own.limits).or(rule.former);
    if rule.origin == QuotaOrigin::Default && rule.each.is_none() {
        return Ok((QuotaRuleRow::default(), None));
    }
    // No client is limited to the new inode, so a mere mark does not return.
    (rule.former, rule.is_mark) = (None, false);
    let is_mere_mark = rule == QuotaRuleRow::default() && limits == Some(Limits::default());
    Ok((rule, limits.filter(|_| !is_mere_mark)))
}

/// Gives a restored directory the quota of its `source`, or the default. The caller writes its row.
pub fn restore(
    txn: &mut Txn<'_>,
    (request, source): (&UndoRequest, InodeId),
    (inode, row): (InodeId, &mut InodeRow),
) -> Result<(), FsError> {
    let (rule, limits) = returning(txn, request, source)?;
    if rule != QuotaRuleRow::default() {
        txn.put(inode, &rule);
    }
    if let Some(limits) = limits {
        let mut shift = Shift::default();
        set::attach(txn, &mut shift, (inode, row), limits)?;
        shift.book(txn, Growth::Counted)?;
    }
    follow_now(txn, inode, row)
}
