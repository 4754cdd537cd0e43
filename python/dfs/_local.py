"""The local side of a transfer. It follows links to directories, and a file appears whole or not at all."""

import contextlib
import errno
import os
import pathlib
import secrets
import shutil
import stat
import tempfile
from collections.abc import Iterator
from typing import IO


def pairs_below(source: str, target: str) -> Iterator[tuple[str, str]]:
    """The sources and targets below a link, which fsspec does not enter. A link to a directory above is not entered."""
    if os.path.isdir(source) and not any(os.path.samefile(source, above) for above in pathlib.Path(source).parents):
        for name in sorted(os.listdir(source)):
            yield (pair := (os.path.join(source, name), f"{target}/{name}"))
            yield from pairs_below(*pair)


@contextlib.contextmanager
def whole_file(path: str | os.PathLike[str]) -> Iterator[IO[bytes]]:
    """Yields a draft, which gets the name if the block ends well. A replaced file retains its attributes and links."""
    try:
        old = os.stat(path)
    except FileNotFoundError:
        old = None
    if old and not stat.S_ISREG(old.st_mode):
        with open(path, "wb") as stream:
            yield stream
        return
    target = os.path.realpath(path) if os.path.islink(path) else os.fspath(path)
    folder = os.path.dirname(target) or "."
    if old:
        os.close(os.open(target, os.O_WRONLY))
    elif not os.path.isdir(folder):
        os.makedirs(folder, exist_ok=True)
    if old and not _is_replaceable(old, folder):
        with tempfile.TemporaryFile(dir=folder if os.access(folder, os.W_OK) else None) as complete:
            yield complete
            complete.seek(0)
            with open(target, "wb") as file:
                shutil.copyfileobj(complete, file, 1 << 20)
        return
    with _draft(folder, target, 0o600 if old else 0o666) as draft:
        yield draft
        if old:
            _inherit(draft.fileno(), target, old)


def _is_replaceable(old: os.stat_result, folder: str) -> bool:
    """Whether a new file can be all that the old one is."""
    is_own = old.st_uid == os.geteuid() and old.st_gid in (os.getegid(), *os.getgroups()) and old.st_mode & stat.S_IRUSR
    return old.st_nlink == 1 and bool(is_own or os.geteuid() == 0) and os.access(folder, os.W_OK)


@contextlib.contextmanager
def _draft(folder: str, target: str, mode: int) -> Iterator[IO[bytes]]:
    temporary, is_named = os.path.join(folder, f".dfs-draft-{secrets.token_hex(8)}"), False
    try:
        descriptor = os.open(folder, os.O_WRONLY | os.O_TMPFILE, mode)
    except OSError as error:
        # NFS has no unnamed files.
        if error.errno != errno.EOPNOTSUPP:
            raise
        descriptor, is_named = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode), True
    try:
        with open(descriptor, "wb") as draft:
            yield draft
            draft.flush()
            if not is_named:
                # Python follows the link in /proc only if it gets a descriptor, which the absolute path then overrides.
                source = f"/proc/self/fd/{descriptor}"
                with contextlib.suppress(FileExistsError):
                    os.link(source, target, src_dir_fd=descriptor)
                    return
                os.link(source, temporary, src_dir_fd=descriptor)
        os.replace(temporary, target)
    except BaseException:
        with contextlib.suppress(FileNotFoundError):
            os.remove(temporary)
        raise


def _inherit(draft: int, target: str, old: os.stat_result) -> None:
    os.chown(draft, old.st_uid, old.st_gid)
    try:
        names, inherited = os.listxattr(target), os.listxattr(draft)
    except OSError as error:
        if error.errno != errno.EOPNOTSUPP:
            raise
        names = inherited = []
    if "system.posix_acl_access" in inherited:
        os.removexattr(draft, "system.posix_acl_access")
    for name in names:
        if not name.startswith("security."):
            os.setxattr(draft, name, os.getxattr(target, name))
    os.chmod(draft, old.st_mode & 0o777)
