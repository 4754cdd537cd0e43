//! The `fuser::Filesystem` implementation: each method converts a request's arguments and
//! delegates.

use super::{
    files::Write,
    locks::Wanted,
    names,
    shared::{Adapter, asked, caller, named},
};
use crate::{
    metrics::Verb,
    requests::{attr, caller::thread_of},
    top,
};
use bytes::Bytes;
use dfs_proto::{attr::AclKind, change::Make, extent::FileRange};
use fuser::{
    BsdFileFlags, CopyFileRangeFlags, Errno, FileHandle, Filesystem, INodeNo, IoctlFlags,
    KernelConfig, LockOwner, OpenFlags, Owner, PollEvents, PollFlags, PollNotifier, RenameFlags,
    ReplyAttr, ReplyCreate, ReplyData, ReplyDirectory, ReplyDirectoryPlus, ReplyEmpty, ReplyEntry,
    ReplyIoctl, ReplyLock, ReplyLseek, ReplyOpen, ReplyPoll, ReplyStatfs, ReplyStatx, ReplyWrite,
    ReplyXattr, Request, RequestId, StatxMask, TimeOrNow, WriteFlags,
};
use std::{ffi::OsStr, io, os::unix::ffi::OsStrExt, path::Path, time::SystemTime};

/// Fails a change of these inodes if one is in a snapshot, or if a crashed process may have applied it.
macro_rules! once {
    ($self:ident, $request:ident, $reply:ident, [$($inode:ident),*] $(, if $changes:expr)?) => {
        if let Some(errno) = $self.forbids($request, &[$($inode),*]) $(&& $changes)? {
            return $reply.error(errno);
        }
    };
}

impl Filesystem for Adapter {
    fn init(&mut self, _request: &Request, config: &mut KernelConfig) -> io::Result<()> {
        self.negotiate(config);
        Ok(())
    }

    fn lookup(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEntry) {
        let _turn = self.turn(request);
        self.reader
            .callers
            .note_lookup(thread_of(request), top::inode(parent));
        self.look_up(parent, name, reply);
    }

    fn forget(&self, request: &Request, inode: INodeNo, lookups: u64) {
        self.note(request);
        self.forget_lookups(inode, lookups);
    }

    fn getattr(&self, request: &Request, inode: INodeNo, by: Option<FileHandle>, reply: ReplyAttr) {
        let _turn = self.turn(request);
        if let Some(reply) = self.delay_attributes(inode, reply) {
            self.get_attributes(inode, by.is_some(), reply);
        }
    }

    fn statx(
        &self,
        request: &Request,
        inode: INodeNo,
        _: Option<FileHandle>,
        _flags: u32,
        _: StatxMask,
        reply: ReplyStatx,
    ) {
        let _turn = self.turn(request);
        self.get_attributes(inode, false, reply);
    }

    fn setattr(
        &self,
        request: &Request,
        inode: INodeNo,
        mode: Option<u32>,
        uid: Option<u32>,
        gid: Option<u32>,
        size: Option<u64>,
        atime: Option<TimeOrNow>,
        mtime: Option<TimeOrNow>,
        _ctime: Option<SystemTime>,
        handle: Option<FileHandle>,
        _crtime: Option<SystemTime>,
        _chgtime: Option<SystemTime>,
        _bkuptime: Option<SystemTime>,
        _flags: Option<BsdFileFlags>,
        kill_suid_gid: bool,
        reply: ReplyAttr,
    ) {
        once!(self, request, reply, [inode]);
        let _turn = self.turn(request);
        let set = attr::to_set((mode, uid, gid, size), atime, mtime, kill_suid_gid);
        self.set_attributes(request, inode, handle, set, reply);
    }

    fn readlink(&self, request: &Request, inode: INodeNo, reply: ReplyData) {
        self.note(request);
        self.read_link(inode, reply);
    }

    fn mknod(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: u32,
        umask: u32,
        rdev: u32,
        owner: Owner,
        reply: ReplyEntry,
    ) {
        once!(self, request, reply, [parent]);
        self.note(request);
        let (asked, caller) = (asked(Verb::Mknod, parent), caller(owner, umask));
        match names::special(mode, rdev) {
            Some(what) => self.make(asked, name, what, mode, caller, reply),
            None => reply.error(Errno::EINVAL),
        }
    }

    fn mkdir(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: u32,
        umask: u32,
        owner: Owner,
        reply: ReplyEntry,
    ) {
        once!(self, request, reply, [parent]);
        let _turn = self.turn(request);
        let (asked, caller) = (asked(Verb::Mkdir, parent), caller(owner, umask));
        self.make(asked, name, Make::Directory, mode, caller, reply);
    }

    fn symlink(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        target: &Path,
        owner: Owner,
        reply: ReplyEntry,
    ) {
        once!(self, request, reply, [parent]);
        let _turn = self.turn(request);
        let what = Make::Symlink(Bytes::copy_from_slice(target.as_os_str().as_bytes()));
        let asked = asked(Verb::Symlink, parent);
        self.make(asked, name, what, 0o777, caller(owner, 0), reply);
    }

    fn unlink(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        once!(self, request, reply, [parent]);
        let _turn = self.turn(request);
        let asked = asked(Verb::Unlink, parent);
        self.remove_name(asked, name, self.remover(request), reply);
    }

    fn rmdir(&self, request: &Request, parent: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        once!(self, request, reply, [parent]);
        let _turn = self.turn(request);
        let asked = asked(Verb::Rmdir, parent);
        self.remove_name(asked, name, self.remover(request), reply);
    }

    fn rename(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        new_parent: INodeNo,
        new_name: &OsStr,
        flags: RenameFlags,
        owner: Option<Owner>,
        reply: ReplyEmpty,
    ) {
        once!(self, request, reply, [parent, new_parent]);
        let _turn = self.turn(request);
        self.rename_name(
            (parent, name),
            (new_parent, new_name),
            (flags, owner),
            reply,
        );
    }

    fn link(
        &self,
        request: &Request,
        inode: INodeNo,
        new_parent: INodeNo,
        new_name: &OsStr,
        reply: ReplyEntry,
    ) {
        once!(self, request, reply, [inode, new_parent]);
        let _turn = self.turn(request);
        self.link_name(inode, new_parent, new_name, reply);
    }

    fn open(
        &self,
        request: &Request,
        inode: INodeNo,
        flags: OpenFlags,
        kill_suid_gid: bool,
        reply: ReplyOpen,
    ) {
        once!(self, request, reply, [], if flags.0 & libc::O_TRUNC != 0);
        let _turn = self.turn(request);
        let kill = kill_suid_gid || !self.reports_kills && request.uid() != Some(0);
        self.open_file(request, inode, flags, kill, reply);
    }

    fn create(
        &self,
        request: &Request,
        parent: INodeNo,
        name: &OsStr,
        mode: u32,
        umask: u32,
        flags: i32,
        _kill_suid_gid: bool,
        owner: Owner,
        reply: ReplyCreate,
    ) {
        once!(self, request, reply, [parent]);
        let _turn = self.turn(request);
        if let Some((name, reply)) = named(name, reply) {
            self.note_writer(request);
            let how = (mode, caller(owner, umask));
            self.create_file(request, parent, Some(name), how, flags, reply);
        }
    }

    fn tmpfile(
        &self,
        request: &Request,
        parent: INodeNo,
        mode: u32,
        umask: u32,
        flags: i32,
        _kill_suid_gid: bool,
        owner: Owner,
        reply: ReplyCreate,
    ) {
        if self.past.has(parent) {
            return reply.error(Errno::EROFS);
        }
        self.note(request);
        self.note_writer(request);
        let how = (mode, caller(owner, umask));
        self.create_file(request, parent, None, how, flags, reply);
    }

    fn read(
        &self,
        request: &Request,
        inode: INodeNo,
        handle: FileHandle,
        offset: u64,
        size: u32,
        flags: OpenFlags,
        owner: Option<LockOwner>,
        reply: ReplyData,
    ) {
        let _turn = self.data_turn(request, flags, size as usize);
        // Reads that fill the page cache carry no lock owner.
        let fills_pages = owner.is_none();
        self.read_file(inode, (handle, flags, fills_pages), offset, size, reply);
    }

    fn write(
        &self,
        request: &Request,
        inode: INodeNo,
        handle: FileHandle,
        offset: u64,
        data: &[u8],
        write_flags: WriteFlags,
        flags: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        once!(self, request, reply, [], if !write_flags.contains(WriteFlags::FUSE_WRITE_CACHE));
        let _turn = self.data_turn(request, flags, 0);
        let write = Write {
            inode,
            handle,
            offset,
            data,
            kill_privileges: write_flags.contains(WriteFlags::FUSE_WRITE_KILL_SUIDGID),
            from_cache: write_flags.contains(WriteFlags::FUSE_WRITE_CACHE),
            flags,
        };
        self.write_file(request, &write, reply);
    }

    fn flush(
        &self,
        request: &Request,
        inode: INodeNo,
        handle: FileHandle,
        owner: LockOwner,
        reply: ReplyEmpty,
    ) {
        let _turn = self.turn(request);
        self.note_call(request);
        self.flush_file(request, inode, handle, owner, reply);
    }

    fn release(
        &self,
        request: &Request,
        _inode: INodeNo,
        handle: FileHandle,
        _flags: OpenFlags,
        _: Option<LockOwner>,
        _flush: bool,
        reply: ReplyEmpty,
    ) {
        let _turn = self.background_turn(request);
        self.release_handle(handle);
        reply.ok();
    }

    fn fsync(
        &self,
        request: &Request,
        inode: INodeNo,
        handle: FileHandle,
        _data_only: bool,
        reply: ReplyEmpty,
    ) {
        let _turn = self.turn(request);
        self.note_call(request);
        self.sync_file(inode, handle, reply);
    }

    fn opendir(&self, request: &Request, inode: INodeNo, flags: OpenFlags, reply: ReplyOpen) {
        let _turn = self.turn(request);
        self.open_directory(inode, flags, reply);
    }

    fn readdir(
        &self,
        request: &Request,
        _: INodeNo,
        handle: FileHandle,
        offset: u64,
        reply: ReplyDirectory,
    ) {
        let _turn = self.turn(request);
        self.list(handle, offset, reply);
    }

    fn readdirplus(
        &self,
        request: &Request,
        inode: INodeNo,
        handle: FileHandle,
        offset: u64,
        reply: ReplyDirectoryPlus,
    ) {
        let _turn = self.turn(request);
        self.list_with_attributes(request, (inode, handle), offset, reply);
    }

    fn releasedir(
        &self,
        request: &Request,
        _: INodeNo,
        handle: FileHandle,
        _: OpenFlags,
        reply: ReplyEmpty,
    ) {
        let _turn = self.background_turn(request);
        self.past.release(handle);
        self.directories.remove(handle);
        reply.ok();
    }

    fn fsyncdir(
        &self,
        request: &Request,
        inode: INodeNo,
        handle: FileHandle,
        _data_only: bool,
        reply: ReplyEmpty,
    ) {
        self.note(request);
        self.sync_directory(inode, handle, reply);
    }

    fn statfs(&self, request: &Request, inode: INodeNo, reply: ReplyStatfs) {
        let _turn = self.turn(request);
        self.space(request, inode, reply);
    }

    fn setxattr(
        &self,
        request: &Request,
        inode: INodeNo,
        name: &OsStr,
        value: &[u8],
        flags: i32,
        _position: u32,
        reply: ReplyEmpty,
    ) {
        once!(self, request, reply, [inode]);
        self.note(request);
        match AclKind::of(name.as_bytes()) {
            Some(kind) => self.set_acl(request, inode, kind, value, reply),
            None => self.set_xattr(inode, name, value, flags, reply),
        }
    }

    fn getxattr(
        &self,
        request: &Request,
        inode: INodeNo,
        name: &OsStr,
        size: u32,
        reply: ReplyXattr,
    ) {
        let _turn = self.turn(request);
        match AclKind::of(name.as_bytes()) {
            Some(kind) => self.get_acl(inode, kind, size, reply),
            None => self.get_xattr(request, inode, name, size, reply),
        }
    }

    fn listxattr(&self, request: &Request, inode: INodeNo, size: u32, reply: ReplyXattr) {
        self.note(request);
        self.list_xattrs(request, inode, size, reply);
    }

    fn removexattr(&self, request: &Request, inode: INodeNo, name: &OsStr, reply: ReplyEmpty) {
        once!(self, request, reply, [inode]);
        self.note(request);
        self.remove_xattr(request, inode, name, reply);
    }

    fn getlk(
        &self,
        request: &Request,
        inode: INodeNo,
        handle: FileHandle,
        owner: LockOwner,
        start: u64,
        end: u64,
        typ: i32,
        pid: u32,
        reply: ReplyLock,
    ) {
        self.note(request);
        self.note_call(request);
        let wanted = Wanted::of(owner, (start, end), typ, pid);
        self.test_lock(inode, handle, wanted, reply);
    }

    fn setlk(
        &self,
        request: &Request,
        inode: INodeNo,
        handle: FileHandle,
        owner: LockOwner,
        start: u64,
        end: u64,
        typ: i32,
        pid: u32,
        sleep: bool,
        reply: ReplyEmpty,
    ) {
        self.note(request);
        self.note_call(request);
        let wanted = Wanted::of(owner, (start, end), typ, pid);
        let waits = sleep.then(|| request.request_id());
        self.set_lock(inode, handle, wanted, waits, reply);
    }

    fn flock(
        &self,
        request: &Request,
        inode: INodeNo,
        handle: FileHandle,
        owner: LockOwner,
        typ: i32,
        pid: u32,
        sleep: bool,
        reply: ReplyEmpty,
    ) {
        self.note(request);
        self.note_call(request);
        let held = self.files.get(handle);
        let wanted = held.and_then(|held| Wanted::flock(&held, owner, typ, pid));
        let waits = sleep.then(|| request.request_id());
        self.set_lock(inode, handle, wanted, waits, reply);
    }

    fn interrupt(&self, _: &Request, request: RequestId) -> Result<(), Errno> {
        self.answers.interrupts.interrupt(request);
        Ok(())
    }

    fn fallocate(
        &self,
        request: &Request,
        inode: INodeNo,
        handle: FileHandle,
        offset: u64,
        length: u64,
        mode: i32,
        reply: ReplyEmpty,
    ) {
        once!(self, request, reply, []);
        self.note(request);
        let range = FileRange::of(offset, length);
        self.fallocate_range(request, (inode, handle), range, mode, reply);
    }

    fn lseek(
        &self,
        request: &Request,
        inode: INodeNo,
        handle: FileHandle,
        offset: i64,
        whence: i32,
        reply: ReplyLseek,
    ) {
        self.note(request);
        self.seek(inode, handle, offset, whence, reply);
    }

    fn copy_file_range(
        &self,
        request: &Request,
        inode_in: INodeNo,
        handle_in: FileHandle,
        offset_in: u64,
        inode_out: INodeNo,
        handle_out: FileHandle,
        offset_out: u64,
        len: u64,
        _flags: CopyFileRangeFlags,
        reply: ReplyWrite,
    ) {
        once!(self, request, reply, []);
        self.note(request);
        let from = (inode_in, handle_in, offset_in);
        let to = (inode_out, handle_out, offset_out);
        self.copy_range(request, from, to, len, reply);
    }

    fn ioctl(
        &self,
        request: &Request,
        inode: INodeNo,
        _: FileHandle,
        _flags: IoctlFlags,
        command: u32,
        _data: &[u8],
        _out_size: u32,
        reply: ReplyIoctl,
    ) {
        self.note(request);
        match command {
            dfs_proto::mount::SYNC_IOCTL => self.sync_mount(inode, reply),
            _ => reply.error(Errno::ENOTTY),
        }
    }

    fn syncfs(&self, request: &Request, inode: INodeNo, reply: ReplyEmpty) {
        self.note(request);
        self.sync_filesystem(inode, reply);
    }

    fn poll(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        _notifier: PollNotifier,
        _events: PollEvents,
        _flags: PollFlags,
        reply: ReplyPoll,
    ) {
        reply.error(Errno::ENOSYS);
    }
}
