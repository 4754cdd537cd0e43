"""fsspec's local file system, with each intended difference of dfs. No other place lists one."""

import contextlib
import errno
import glob
import io
import os
import shutil
from collections.abc import Iterator
from typing import Any

from fsspec import AbstractFileSystem
from fsspec.implementations.local import LocalFileSystem

# A call for many files may meet another of its faults first, and may have done other parts of its work by then.
FOR_MANY = {"pipe_many", "copy", "mv", "rm", "get", "put", "cat"}

# fsspec's local file system reports these causes with one another's error.
SAME_ERRORS = [{errno.ENOENT, errno.ENOTDIR, errno.EEXIST, errno.ELOOP}]

# A search or a copy reports a loop of links, which the local file system skips like an absent file.
ONLY_IN_DFS = {errno.ELOOP}


class Oracle(LocalFileSystem):
    cachable = False

    def __init__(self) -> None:
        super().__init__(auto_mkdir=True)

    def ls(self, path: str, detail: bool = True, **_: Any) -> list[Any]:
        """A listing describes a link as `info` does, by its target. A broken one has the type "link"."""
        names = sorted(super().ls(path))
        broken = {"type": "link", "islink": True}
        return (
            [self.info(name) if os.path.exists(name) else broken | {"name": name} for name in names]
            if detail
            else names
        )

    def walk(self, path: str, *arguments: Any, above: tuple[int, ...] = (), **options: Any) -> Iterator[Any]:
        """A walk follows links to directories, except to one that it is in."""
        if os.path.exists(path) and os.stat(path).st_ino not in above:
            yield from AbstractFileSystem.walk(
                _Below(self, (*above, os.stat(path).st_ino)), path, *arguments, **options
            )

    @contextlib.contextmanager
    def draft(self, path: str, mode: str) -> Iterator[Any]:
        """With mode w or x, a block that ends in an error leaves the old file, or none."""
        existed = os.path.exists(path)
        self.open(path, mode.replace("w", "a")).close()
        if not existed:
            os.remove(os.path.realpath(path))
        yield (content := io.BytesIO())
        self.pipe_file(path, content.getvalue())

    def pipe_file(self, path: str, value: bytes, mode: str = "overwrite", **_: Any) -> None:
        """`mode="create"` is an exclusive open, which also refuses a broken link."""
        with self.open(path, "xb" if mode == "create" else "wb") as file:
            file.write(value)

    def put_file(self, lpath: str, rpath: str, mode: str = "overwrite", **_: Any) -> None:
        """`mode="create"` applies here too."""
        if os.path.isdir(lpath):
            self.makedirs(rpath, exist_ok=True)
        else:
            self.pipe_file(rpath, self.cat_file(lpath), mode)

    def cp_file(self, path1: str, path2: str, **options: Any) -> None:
        """A copy onto the same file changes nothing, and is no error. An absent source makes no directory."""
        os.stat(path1)
        with contextlib.suppress(shutil.SameFileError):
            super().cp_file(path1, path2, **options)

    def symlink(self, src: str, dst: str) -> None:
        """A relative target stays as it is, and an absolute one becomes relative."""
        folder = os.path.realpath(os.path.dirname(dst))
        os.symlink(os.path.relpath(src, folder) if os.path.isabs(src) else src, dst)

    def _matches(self, path: str) -> list[str]:
        """A pattern of `rm` or `mv` enters no link, as in the plain local file system."""
        return glob.has_magic(path) and LocalFileSystem().glob(path) or [path.rstrip("/")]

    def rm(self, path: str, recursive: bool = False) -> None:
        """`rm` takes patterns, as in fsspec's other file systems."""
        for name in sorted(self._matches(path), reverse=True):
            super().rm(name, recursive)

    def mv(self, path1: str, path2: str, recursive: bool = True) -> None:
        """`mv` renames to the paths that `copy` chooses, and merges directories. A link moves itself."""
        pairs: list[tuple[str, str]] = []
        if path1.endswith("/") and os.path.islink(path1.rstrip("/")):
            raise NotADirectoryError(errno.ENOTDIR, path1)
        if path1.endswith("/"):
            os.stat(path1)
        if path1.rstrip("/") == path2:
            os.lstat(path2)
            return
        for name in self._matches(path1):
            os.lstat(name)
        AbstractFileSystem.copy(_Plan(self, self._matches(path1), pairs), path1, path2, recursive)
        for source, target in pairs:
            if not any(source.startswith(other + "/") for other, _ in pairs):
                self.makedirs(os.path.dirname(target), exist_ok=True)
                _move(source, target)


def _move(source: str, target: str, *emptied: str) -> None:
    old, new = (os.path.join(os.path.realpath(os.path.dirname(one)), os.path.basename(one)) for one in (source, target))
    if os.path.isdir(old) and not os.path.islink(old) and os.path.isdir(new):
        new = os.path.realpath(new)
        if new != old:
            if f"{new}/".startswith(f"{old}/") or new in emptied:
                raise OSError(errno.EINVAL, "a directory cannot move into itself")
            for name in os.listdir(old):
                _move(f"{old}/{name}", f"{new}/{name}", old, *emptied)
            os.rmdir(old)
    elif old != new:
        os.rename(old, new)
        # A rename onto another name of the same file leaves both.
        if os.path.lexists(old):
            os.remove(old)


class _Proxy:
    def __init__(self, fs: Oracle, *state: Any) -> None:
        self._fs, self._state = fs, state

    def __getattr__(self, name: str) -> Any:
        return getattr(self._fs, name)


class _Below(_Proxy):
    def walk(self, path: str, **options: Any) -> Iterator[Any]:
        return self._fs.walk(path, above=self._state[0], **options)


class _Plan(_Proxy):
    def expand_path(self, *_: Any, **__: Any) -> list[str]:
        names = self._state[0]
        below = [
            f"{name}/{entry}"
            for name in names
            if os.path.isdir(name) and not os.path.islink(name)
            for entry in os.listdir(name)
        ]
        return sorted({*names, *below})

    def cp_file(self, source: str, target: str) -> None:
        self._state[1].append((source, target))
