"""The cluster as a file system of fsspec."""

from __future__ import annotations

import contextlib
import errno
import os
import pathlib
import posixpath
import stat
import urllib.parse
from collections.abc import Callable, Iterator
from typing import Any, TypeVar

from fsspec import register_implementation
from fsspec.callbacks import DEFAULT_CALLBACK, Callback
from fsspec.compression import compr
from fsspec.core import get_compression
from fsspec.utils import isfilelike, other_paths, stringify_path

from ._bulk import BulkCalls
from ._file import File
from ._listing import ListingCalls
from ._local import whole_file
from ._mapper import Mapper
from ._native import ATTEMPTS_MAX, Connection
from ._past import AtOneSnapshot
from ._sessions import Options, connection, hold
from ._urls import PathOfUrl, authority, listed, options_of
from ._wrappers import Compressed, Text

Path = str | os.PathLike[str]
T = TypeVar("T")


class FileSystem(ListingCalls, BulkCalls, metaclass=AtOneSnapshot):
    """A cluster's file system, by paths from its root. It connects at the first call.

    `master` and `identity` default to those of the `dfs` command. A call waits up to `timeout` seconds for a
    cluster that does not answer. With `auto_mkdir`, a new file gets the directories that it lacks.

    `at` is a snapshot's name or a time, as for `dfs mount --at`. The instance then connects at once, shows only
    that snapshot, and refuses changes. Its attribute `at` selects the same snapshot at any later time.
    """

    protocol = "dfs"
    root_marker = "/"

    def __init__(
        self,
        master: str | None = None,
        identity: Path | None = None,
        timeout: float | None = None,
        auto_mkdir: bool = True,
        *,
        at: str | None = None,
        **options: Any,
    ) -> None:
        # pandas repeats a denied call with `anon`, which then fails for the same reason.
        unknown = options.keys() - {"anon", "use_listings_cache", "listings_expiry_time", "max_paths", "asynchronous"}
        if unknown:
            raise TypeError(f"dfs has no option {min(unknown)!r}; it has master, identity, timeout, auto_mkdir and at")
        super().__init__()
        self._options = Options(master, None if identity is None else os.path.expanduser(identity), timeout, at)
        self.at = at
        self._hold = at and hold(self._options)
        # The names and times that select this snapshot.
        self._spellings = {at}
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
        if not text.startswith("dfs://"):
            return "/" + text.strip("/")
        name = "/" + text.removeprefix("dfs://").partition("/")[2].strip("/")
        if named := options_of(text):
            name = PathOfUrl(name)
            name.named = named
        return name

    def _own_path(self, path: Any) -> Any:
        listed.check()
        if isinstance(path, list):
            return [self._own_path(one) for one in path]
        name = type(self)._strip_protocol(path)
        for named in [one.named for one in (path, name) if isinstance(one, PathOfUrl)]:
            master, at = named.get("master"), named.get("at")
            if master not in (None, self._options.master):
                why = f"{path!r} belongs to another cluster, with the master {master!r}"
                raise ValueError(f"{why}; a URL without a master needs three slashes, as in dfs:///a")
            if at is not None and at not in self._spellings:
                present = connection(self._options._replace(at=None))
                if self.at is None or "/" in at or present.find_snapshot(at) != self.at:
                    raise ValueError(f"{path!r} names the snapshot {at!r}, which this file system does not show")
                self._spellings.add(at)
        return str(name)

    @staticmethod
    def _get_kwargs_from_urls(url: str) -> dict[str, str]:
        if listed.authorities is not None:
            listed.authorities.add(authority(url))
        return options_of(url)

    @property
    def _fs_token(self) -> str:
        listed.check()
        return str(super()._fs_token)

    def unstrip_protocol(self, name: Path) -> str:
        """The URL of a path. It names the masters and the snapshot if this file system does."""
        # Two colons would chain protocols.
        master = urllib.parse.quote(self._options.master or "", safe=":,").replace("::", "%3A%3A")
        at = urllib.parse.quote(self.at, safe="") + "@" if self.at else ""
        return f"dfs://{at}{master}{self._strip_protocol(name)}"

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
        # The letters of a mode may come in any order, as in the "ta" of Dask.
        mode = "".join(sorted(mode, key=lambda letter: letter not in "rwxa"))
        compression = compression and get_compression(name, compression)
        if mode[:1] == "r" and (compression or "+" not in mode):
            return super().open(name, mode, compression=compression, **options)
        text = {key: options.pop(key) for key in ("encoding", "errors", "newline") if key in options}
        file = binary = super().open(name, mode if "b" in mode else mode.replace("t", "") + "b", **options)
        if get_compression(name, "infer"):
            # A library such as pandas brings its own compressor.
            file._join_appends()
        try:
            if compression:
                binary = Compressed(compr[compression](file, mode=mode[0]), file)
            return binary if "b" in mode else Text(binary, **text)
        except BaseException:
            file.discard()
            raise

    def _open(self, path: str, mode: str = "rb", autocommit: bool = True, **_: Any) -> File:
        try:
            return File(self, path, mode, autocommit)
        except FileNotFoundError:
            if mode[0] == "r" or not self.auto_mkdir:
                raise
        self._cluster.create_dir_all(posixpath.dirname(path))
        return File(self, path, mode, autocommit)

    def touch(self, path: Path, truncate: bool = True, **options: Any) -> None:
        if truncate:
            self.open(path, "wb", **options).close()
            return
        try:
            self._cluster.touch(self._strip_protocol(path))
        except FileNotFoundError:
            self.open(path, "ab").close()

    def chmod(self, path: Path, mode: int) -> None:
        self._cluster.chmod(self._strip_protocol(path), mode)

    def link(self, src: Path, dst: Path) -> None:
        """Gives the file `src` the further name `dst`."""
        self._cluster.hard_link(self._strip_protocol(src), self._strip_protocol(dst))

    def symlink(self, src: Path, dst: Path) -> None:
        """Makes `dst` a link to `src`. An absolute `src` is stored as a relative path, which works in every mount."""
        target = stringify_path(src)
        target = self._strip_protocol(target) if target.startswith("dfs://") else target
        self._cluster.symlink(target, self._strip_protocol(dst))

    def readlink(self, path: Path) -> str:
        return self._cluster.read_link(self._strip_protocol(path))

    def get_mapper(
        self, root: str = "", check: bool = False, create: bool = False, missing_exceptions: Any = None
    ) -> Mapper:
        return Mapper(root, self, check, create, missing_exceptions)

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

    def mv(self, path1: Any, path2: Any, recursive: bool = False, maxdepth: int | None = None, **options: Any) -> None:
        """Gives files the paths that `copy` would give them. It renames wherever it can, and moves a link itself."""
        if isinstance(path1, list) and isinstance(path2, list):
            pairs = list(zip(self._strip_protocol(path1), self._strip_protocol(path2), strict=True))
        else:
            pairs = self._plan_move(path1, stringify_path(path2), recursive, maxdepth)
        if len({to for _, to in pairs}) < len(pairs):
            raise FileExistsError(errno.EEXIST, "several sources would get the same name", str(path2))
        for source, to in pairs:
            self._cluster.stat(source, False)
            if self.auto_mkdir:
                self._cluster.create_dir_all(posixpath.dirname(to))
            try:
                (self._move_to_new if options.get("mode") == "create" else self._cluster.move_to)(source, to)
            except OSError as error:
                raise OSError(error.errno, error.strerror, source, None, to) from None

    def _move_to_new(self, source: str, to: str) -> None:
        if self._kind(source, False) == "directory":
            self._cluster.create_dir(to)
            self._cluster.chmod(to, stat.S_IMODE(self.info(source)["mode"]))
            self._cluster.move_to(source, to)
        else:
            self._cluster.hard_link(source, to)
            self._cluster.remove_file(source)

    def _plan_move(self, path1: Any, path2: str, recursive: bool, maxdepth: int | None) -> list[tuple[str, str]]:
        source, target = self._strip_protocol(path1), self._strip_protocol(path2)
        if isinstance(source, list):
            return [(one, posixpath.join(target, posixpath.basename(one))) for one in source]
        if (matches := self._matches(path1, maxdepth, follow_links=False)) is not None:
            names = matches or [source]
            # As in `copy`, the only match of a pattern keeps its name, unless it is a directory with entries.
            is_tree = recursive and self._kind(names[0], False) == "directory" and self.ls(names[0], detail=False)
            is_into = len(names) == 1 and not is_tree
            depth = maxdepth and maxdepth - 1
        else:
            names, depth = [source], maxdepth
            means_content = stringify_path(path1).endswith("/")
            if means_content and self._cluster.stat(source, False)[0] != "directory":
                raise NotADirectoryError(errno.ENOTDIR, os.strerror(errno.ENOTDIR), source)
            is_into = not means_content and (path2.endswith("/") or source != target and self.isdir(target))
        if recursive and maxdepth is not None:
            # Deeper files stay, and so do their directories.
            is_directory = {name: self._kind(name, False) == "directory" for name in names}
            files = {name for name in names if not is_directory[name]}
            for name in names:
                files.update(self.find(name, depth, follow_links=False) if is_directory[name] and depth else [])
            names = sorted(files)
            is_into = is_into or len(names) == 1 and path2.endswith("/")
        targets = other_paths(names, target, exists=is_into) if names else []
        # An entry moves with its directory.
        moved = set(names)
        is_top = (moved.isdisjoint(map(str, pathlib.PurePosixPath(name).parents)) for name in names)
        return [(name, to or "/") for name, to, top in zip(names, targets, is_top, strict=True) if top]

    def pipe_file(self, path: Path, value: bytes, mode: str = "overwrite", **options: Any) -> None:
        with self.open(path, "xb" if mode == "create" else "wb", **options) as file:
            file.write(value)

    def put_file(
        self, lpath: Path, rpath: Path, callback: Callback = DEFAULT_CALLBACK, mode: str = "overwrite", **options: Any
    ) -> None:
        if os.path.isdir(lpath):
            self.makedirs(rpath, exist_ok=True)
            return
        with open(lpath, "rb", buffering=0) as source:
            callback.set_size(os.fstat(source.fileno()).st_size)
            self._cluster.create_dir_all(self._parent(self._strip_protocol(rpath)))
            with self.open(rpath, "xb" if mode == "create" else "wb", **options) as target:
                _pump(source, target, callback)

    def get_file(
        self, rpath: Path, lpath: Any = None, callback: Callback = DEFAULT_CALLBACK, outfile: Any = None, **options: Any
    ) -> None:
        """Downloads one version of a file. A local file appears whole or not at all."""
        if outfile is None and isfilelike(lpath):
            outfile = lpath
        if outfile is None and self.isdir(rpath):
            os.makedirs(lpath, exist_ok=True)
            return

        def download() -> None:
            with self.open(rpath, **options) as source, contextlib.ExitStack() as stack:
                target = stack.enter_context(whole_file(lpath)) if outfile is None else outfile
                callback.set_size(getattr(source, "size", None))
                callback.absolute_update(0)
                with _one_version(source):
                    _pump(source, target, callback)

        # A stream cannot take bytes back.
        is_stream = outfile is not None or os.path.exists(lpath) and not os.path.isfile(lpath)
        download() if is_stream else _again_if_stale(download)

    def cat_file(self, path: Path, start: int | None = None, end: int | None = None, **options: Any) -> bytes:
        """Returns bytes of one version of a file, even if another program rewrites or replaces it meanwhile."""

        def read() -> bytes:
            with self.open(path, **options) as file, _one_version(file):
                if start is None and end is None:
                    return bytes(file.read())
                first, last, _ = slice(start, end).indices(file.size)
                file.seek(first)
                return bytes(file.read(max(last - first, 0)))

        return _again_if_stale(read)


def _pump(source: Any, target: Any, callback: Callback) -> None:
    while data := source.read(1 << 20):
        target.write(data)
        callback.relative_update(len(data))


@contextlib.contextmanager
def _one_version(file: Any) -> Iterator[None]:
    """Fails if another program has rewritten the file during the block. A decompressor has its own checksum."""
    handle = file._open() if isinstance(file, File) else None
    before = handle and handle.version()
    yield
    if handle and handle.is_rewritten_since(before):
        raise OSError(errno.ESTALE, "another program has rewritten the file during the read", file.path)


def _again_if_stale(read: Callable[[], T]) -> T:
    for _ in range(1, ATTEMPTS_MAX):
        try:
            return read()
        except OSError as error:
            if error.errno != errno.ESTALE:
                raise
    return read()


# The wheel's entry point does the same, unless the package is only on the path.
register_implementation("dfs", FileSystem, clobber=True)
