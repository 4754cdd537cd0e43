"""The cluster as a file system of fsspec."""

from __future__ import annotations

import contextlib
import datetime
import errno
import glob
import io
import operator
import os
import posixpath
import shutil
from collections.abc import Iterator, Sequence
from typing import TYPE_CHECKING, Any

from fsspec import AbstractFileSystem, register_implementation
from fsspec.compression import compr
from fsspec.core import get_compression
from fsspec.utils import stringify_path

from ._file import Compressed, File
from ._native import Connection
from ._sessions import Options, connection

if TYPE_CHECKING:
    from ._native import Stat

Path = str | os.PathLike[str]
Bounds = int | None | Sequence[int | None]

_ABSENT = (FileNotFoundError, NotADirectoryError)
_KEYS = ("type", "size", "mtime", "mode", "uid", "gid", "ino")


class FileSystem(AbstractFileSystem):  # type: ignore[misc]
    """A cluster's file system, by paths from its root. It connects at the first call.

    `master` and `identity` default to those of the `dfs` command. A call waits up to `timeout` seconds for a
    cluster that does not answer. With `auto_mkdir`, a new file gets the directories that it lacks.
    """

    protocol = "dfs"
    root_marker = "/"

    def __init__(
        self,
        master: str | None = None,
        identity: Path | None = None,
        timeout: float | None = None,
        auto_mkdir: bool = True,
        **options: Any,
    ) -> None:
        unknown = options.keys() - {"use_listings_cache", "listings_expiry_time", "max_paths", "asynchronous"}
        if unknown:
            raise TypeError(f"dfs has no option {min(unknown)!r}; it has master, identity, timeout and auto_mkdir")
        super().__init__()
        self._options = Options(master, None if identity is None else os.path.expanduser(identity), timeout)
        self.auto_mkdir = auto_mkdir
        # The class needs no master to strip a URL, but an instance must not take that of another cluster.
        self.__dict__["_strip_protocol"] = self._own_path

    @property
    def _cluster(self) -> Connection:
        return connection(self._options)

    @classmethod
    def _strip_protocol(cls, path: Any) -> Any:
        if isinstance(path, list):
            return [cls._strip_protocol(one) for one in path]
        text: str = path if isinstance(path, str) else stringify_path(path)
        if "\0" in text:
            raise ValueError("embedded null byte")
        if text.startswith("dfs://"):
            text = text.removeprefix("dfs://").partition("/")[2]
        return "/" + text.strip("/")

    def _own_path(self, path: Any) -> Any:
        for one in path if isinstance(path, list) else [path]:
            master = self._get_kwargs_from_urls(one).get("master") if isinstance(one, str) else None
            if master not in (None, self._options.master):
                raise ValueError(f"{one!r} names the master {master!r}; a path needs three slashes, as in dfs:///a")
        return type(self)._strip_protocol(path)

    @staticmethod
    def _get_kwargs_from_urls(url: str) -> dict[str, str]:
        master = url.removeprefix("dfs://").partition("/")[0] if url.startswith("dfs://") else ""
        return {"master": master} if master else {}

    def open(
        self,
        path: Path,
        mode: str = "rb",
        block_size: int | None = None,
        cache_options: Any = None,
        compression: str | None = None,
        **options: Any,
    ) -> Any:
        name = self._strip_protocol(path)
        compression = compression and get_compression(name, compression)
        if compression and "b" in mode and mode[0] != "r":
            file = super().open(name, mode, **options)
            return Compressed(compr[compression](file, mode=mode[0]), file)
        file = super().open(name, mode, compression=compression, **options)
        # Each append waits for the cluster.
        return io.BufferedWriter(file, 64 << 10) if mode == "ab" and not self._intrans else file

    def _open(self, path: str, mode: str = "rb", autocommit: bool = True, **_: Any) -> File:
        try:
            return File(self._options, path, mode, autocommit)
        except FileNotFoundError:
            if mode[0] == "r" or not self.auto_mkdir:
                raise
        self._cluster.create_dir_all(posixpath.dirname(path))
        return File(self._options, path, mode, autocommit)

    def info(self, path: Path, **_: Any) -> dict[str, Any]:
        name = self._strip_protocol(path)
        return _info(name, self._stat(name, True))

    def _stat(self, name: str, follow: bool) -> Stat:
        try:
            return self._cluster.stat(name, follow)
        except OSError as error:
            if error.errno != errno.EXDEV:
                raise
        # The link leads out of the file system.
        return self._cluster.stat(name, False)

    def ls(self, path: Path, detail: bool = True, **_: Any) -> list[Any]:
        name = self._strip_protocol(path)
        try:
            entries = sorted(self._cluster.read_dir(name))
        except NotADirectoryError:
            found = [self.info(name)]
        else:
            found = [self._listed(posixpath.join(name, entry), stat) for entry, stat in entries]
        return found if detail else [one["name"] for one in found]

    def _listed(self, name: str, stat: Stat) -> dict[str, Any]:
        """A link to a file counts as that file. No walk enters a link to a directory."""
        if stat[0] == "link":
            try:
                target = self._cluster.stat(name, True)
            except OSError as error:
                if not isinstance(error, (*_ABSENT, PermissionError)) and error.errno not in (errno.ELOOP, errno.EXDEV):
                    raise
            else:
                stat = target if target[0] == "file" else stat
        return _info(name, stat)

    # fsspec's versions of the next five take an outage or Ctrl-C for the absence of a file.

    def _kind(self, path: Path, follow: bool = True) -> str | None:
        try:
            return self._stat(self._strip_protocol(path), follow)[0]
        except _ABSENT:
            return None

    def exists(self, path: Path, **_: Any) -> bool:
        return self._kind(path) is not None

    def lexists(self, path: Path, **_: Any) -> bool:
        return self._kind(path, follow=False) is not None

    def isdir(self, path: Path) -> bool:
        return self._kind(path) == "directory"

    def isfile(self, path: Path) -> bool:
        return self._kind(path) == "file"

    def walk(
        self, path: Path, maxdepth: int | None = None, topdown: bool = True, on_error: Any = None, **options: Any
    ) -> Iterator[tuple[str, Any, Any]]:
        # fsspec does not pass `on_error` to the subdirectories, so the default applies there.
        yield from super().walk(path, maxdepth, topdown, on_error or _raise_unless_absent, **options)

    def modified(self, path: Path) -> datetime.datetime:
        return datetime.datetime.fromtimestamp(self.info(path)["mtime"], datetime.UTC)

    def mkdir(self, path: Path, create_parents: bool = True, **_: Any) -> None:
        name = self._strip_protocol(path)
        if create_parents:
            self._cluster.create_dir_all(posixpath.dirname(name))
        self._cluster.create_dir(name)

    def makedirs(self, path: Path, exist_ok: bool = False) -> None:
        if exist_ok:
            self._cluster.create_dir_all(self._strip_protocol(path))
        else:
            self.mkdir(path)

    def rmdir(self, path: Path) -> None:
        self._cluster.remove_dir(self._strip_protocol(path))

    def rm_file(self, path: Path) -> None:
        self._cluster.remove_file(self._strip_protocol(path))

    def rm(self, path: Path | Sequence[Path], recursive: bool = False, maxdepth: int | None = None) -> None:
        """Removes files, and with `recursive` trees. It follows no link, and a name goes before a pattern."""
        names: list[str] = []
        for one in [path] if isinstance(path, str | os.PathLike) else path:
            name = self._strip_protocol(one)
            if name == "/":
                raise OSError(errno.EINVAL, "the root cannot be removed", name)
            is_pattern = glob.has_magic(name) and not self.lexists(name)
            names += is_pattern and self.glob(name, maxdepth=maxdepth) or [name]
        # Entries go before their directories.
        for name in sorted(set(names), reverse=True):
            self._remove(name, self._cluster.stat(name, False)[0], maxdepth if recursive else -1)

    def _remove(self, name: str, kind: str, depth: int | None) -> None:
        if kind != "directory" or depth == -1:
            self._cluster.remove_file(name)
            return
        if posixpath.basename(name) in (".", ".."):
            raise OSError(errno.EINVAL, "the path ends with `.` or `..`", name)
        for entry, stat in self._cluster.read_dir(name) if depth != 0 else []:
            with contextlib.suppress(FileNotFoundError):
                self._remove(posixpath.join(name, entry), stat[0], depth and depth - 1)
        self._cluster.remove_dir(name)

    def cp_file(self, path1: Path, path2: Path, **_: Any) -> None:
        if self.isdir(path1):
            self.makedirs(path2, exist_ok=True)
            return
        with self.open(path1) as source, self.open(path2, "wb") as target:
            shutil.copyfileobj(source, target, 1 << 20)

    def mv(self, path1: Any, path2: Any, recursive: bool = False, maxdepth: int | None = None, **_: Any) -> None:
        """Renames, as the command `mv` does. Only a file that enters another quota may be copied instead."""
        if isinstance(path1, list) and isinstance(path2, list):
            pairs = list(zip(self._strip_protocol(path1), self._strip_protocol(path2), strict=True))
        else:
            sources, target = self._strip_protocol(path1), self._strip_protocol(path2)
            is_one = isinstance(sources, str) and (not glob.has_magic(sources) or self.lexists(sources))
            if isinstance(sources, str):
                sources = not is_one and self.glob(sources, maxdepth=maxdepth) or [sources]
            is_into = not is_one or str(path2).endswith("/") or sources != [target] and self.isdir(target)
            pairs = [(one, posixpath.join(target, posixpath.basename(one)) if is_into else target) for one in sources]
        if len({to for _, to in pairs}) < len(pairs):
            raise FileExistsError(errno.EEXIST, "several sources would get the same name", str(path2))
        for source, to in pairs:
            self._move(source, to)

    def _move(self, source: str, to: str) -> None:
        kind = self._cluster.stat(source, False)[0]
        if self.auto_mkdir:
            self._cluster.create_dir_all(posixpath.dirname(to))
        try:
            self._cluster.rename(source, to)
        except OSError as error:
            if error.errno != errno.EXDEV or kind != "file":
                raise OSError(error.errno, error.strerror, source, None, to) from None
            self.cp_file(source, to)
            self.rm_file(source)

    def pipe_file(self, path: Path, value: bytes, mode: str = "overwrite", **options: Any) -> None:
        with self.open(path, "xb" if mode == "create" else "wb", **options) as file:
            file.write(value)

    def cat_file(self, path: Path, start: int | None = None, end: int | None = None, **options: Any) -> bytes:
        with self.open(path, **options) as file:
            if start is None and end is None:
                return bytes(file.read())
            first, last, _ = slice(start, end).indices(file.size)
            file.seek(first)
            return bytes(file.read(max(last - first, 0)))

    def cat_ranges(
        self,
        paths: Sequence[Path],
        starts: Bounds,
        ends: Bounds,
        max_gap: Any = None,
        on_error: str = "return",
        **_: Any,
    ) -> list[bytes | OSError]:
        """Reads the ranges in parallel. A failed one raises with `on_error="raise"`, and is returned otherwise."""
        if isinstance(paths, str):
            raise TypeError("paths must be a list")
        names = [self._strip_protocol(path) for path in paths]
        ranges = zip(names, _each(starts, len(names)), _each(ends, len(names)), strict=True)
        results = self._cluster.read_ranges(list(ranges))
        for result in results:
            if isinstance(result, OSError) and on_error != "return":
                raise result
        return results


def _info(name: str, stat: Stat) -> dict[str, Any]:
    return dict(zip(_KEYS, stat, strict=True), name=name)


def _each(bounds: Any, count: int) -> list[int | None]:
    every = bounds if hasattr(bounds, "__len__") else [bounds] * count
    return [None if bound is None else operator.index(bound) for bound in every]


def _raise_unless_absent(error: OSError) -> None:
    if not isinstance(error, _ABSENT):
        raise error


# The wheel's entry point does the same, unless the package is only on the path.
register_implementation("dfs", FileSystem, clobber=True)
