"""fsspec's calls that describe and find files. They follow links as a mount does, and hide no failure."""

from __future__ import annotations

import datetime
import errno
import fnmatch
import glob
import os
import posixpath
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Any

from fsspec import AbstractFileSystem
from fsspec.utils import stringify_path

if TYPE_CHECKING:
    from ._native import Connection, Stat

    Path = str | os.PathLike[str]

Info = dict[str, Any]

_ABSENT = (FileNotFoundError, NotADirectoryError)
_KEYS = ("type", "size", "mtime", "mode", "uid", "gid", "ino")
# The errors of a link whose target may exist, but is out of reach, and those of a link that leads nowhere.
_UNREACHABLE = (errno.EXDEV, errno.EACCES)
_BROKEN = (errno.ENOENT, errno.ENOTDIR, errno.ELOOP, errno.ENAMETOOLONG)


class ListingCalls(AbstractFileSystem):  # type: ignore[misc]
    """The part of `FileSystem` that reads attributes and directories."""

    @property
    def _cluster(self) -> Connection:
        raise NotImplementedError

    def info(self, path: Path, **_: Any) -> Info:
        name = self._strip_protocol(path)
        return self._describe(name, self._cluster.stat(name, False), (errno.EXDEV,))

    def _describe(self, name: str, stat: Stat, tolerated: tuple[int, ...]) -> Info:
        """A link counts as its target. After a `tolerated` error, it has the type "link"."""
        is_link = stat[0] == "link"
        try:
            stat = self._cluster.stat(name, True) if is_link else stat
        except OSError as error:
            if error.errno not in tolerated:
                raise
        return dict(zip(_KEYS, stat, strict=True), name=name, islink=is_link)

    def ls(self, path: Path, detail: bool = True, **_: Any) -> list[Any]:
        name = self._strip_protocol(path)
        try:
            entries = [(posixpath.join(name, entry), stat) for entry, stat in sorted(self._cluster.read_dir(name))]
        except NotADirectoryError:
            found = self.info(name)
            return [found if detail else name]
        return [self._describe(*entry, _UNREACHABLE + _BROKEN) if detail else entry[0] for entry in entries]

    def modified(self, path: Path) -> datetime.datetime:
        return datetime.datetime.fromtimestamp(self.info(path)["mtime"], datetime.UTC)

    # fsspec's versions of the following calls take an outage or Ctrl-C for the absence of a file.

    def _kind(self, path: Path, follow: bool = True) -> str | None:
        try:
            return self._cluster.stat(self._strip_protocol(path), follow)[0]
        except OSError as error:
            if error.errno not in _BROKEN:
                raise
        return None

    def exists(self, path: Path, **_: Any) -> bool:
        try:
            return self._kind(path) is not None
        except OSError as error:
            if error.errno != errno.EXDEV:
                raise
        return self.lexists(path)

    def lexists(self, path: Path, **_: Any) -> bool:
        return self._kind(path, follow=False) is not None

    def isdir(self, path: Path) -> bool:
        return self._kind(path) == "directory"

    def isfile(self, path: Path) -> bool:
        return self._kind(path) == "file"

    def islink(self, path: Path) -> bool:
        return self._kind(path, follow=False) == "link"

    def glob(self, path: Path, maxdepth: int | None = None, **options: Any) -> Any:
        """Enters only the directories that can hold a match."""
        pattern = self._strip_protocol(path).split("/")

        def may_match(directory: str) -> bool:
            for name, wanted in zip(directory.split("/"), pattern, strict=False):
                if wanted == "**":
                    return True
                if not fnmatch.fnmatchcase(name, wanted):
                    return False
            return True

        return super().glob(stringify_path(path), maxdepth, _enters=may_match, **options)

    def _matches(self, path: Path, maxdepth: int | None, **options: Any) -> list[str] | None:
        """The matches of a pattern, or `None` for a name. A name that exists goes before a pattern."""
        name = self._strip_protocol(path)
        if not glob.has_magic(name) or self.lexists(name):
            return None
        return list(self.glob(path, maxdepth, **options))

    def expand_path(self, path: Any, recursive: bool = False, maxdepth: int | None = None, **options: Any) -> list[str]:
        if maxdepth is not None and maxdepth < 1:
            raise ValueError("maxdepth must be at least 1")
        found: set[str] = set()
        for one in [path] if isinstance(path, str | os.PathLike) else path:
            names, depth = self._matches(one, maxdepth, **options), maxdepth and maxdepth - 1
            if names is None:
                name, depth = self._strip_protocol(one), maxdepth
                names = [name] if not recursive or self.exists(name) else []
            found.update(names)
            for name in names if recursive and depth != 0 else []:
                found.update(self.find(name, depth, withdirs=True, **options))
        if not found:
            raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), path)
        return sorted(found)

    def walk(
        self,
        path: Path,
        maxdepth: int | None = None,
        topdown: bool = True,
        on_error: Any = None,
        detail: bool = False,
        follow_links: bool = True,
        _enters: Callable[[str], bool] | None = None,
        **_: Any,
    ) -> Iterator[tuple[str, Any, Any]]:
        """Raises each error, unless `on_error` is "omit" or a function. A link to a directory above is not entered."""
        if maxdepth is not None and maxdepth < 1:
            raise ValueError("maxdepth must be at least 1")

        def attempt(call: Callable[[str], Any], name: str) -> Any:
            try:
                return call(name)
            except OSError as error:
                if callable(on_error):
                    on_error(error)
                elif on_error == "raise" or on_error != "omit" and not isinstance(error, _ABSENT):
                    raise
            return None

        def visit(top: str, above: tuple[int, ...]) -> Iterator[tuple[str, Any, Any]]:
            entries, descends = attempt(self.ls, top), len(above) != maxdepth
            if entries is None:
                return
            directories: dict[str, Info] = {}
            files: dict[str, Info] = {}
            for one in entries:
                name = one["name"]
                if one["type"] == "link" and follow_links and (not _enters or descends and _enters(name)):
                    # A reader would skip it, although a mount may find data there.
                    attempt(self._kind, name)
                is_directory = one["type"] == "directory" and (follow_links or not one["islink"])
                (directories if is_directory else files)["" if name == top else posixpath.basename(name)] = one
            shown: tuple[str, Any, Any] = (top, directories, files) if detail else (top, list(directories), list(files))
            if topdown:
                yield shown
            # The caller may have removed some of the names.
            for one in [directories[name] for name in shown[1] if descends]:
                if one["ino"] not in above and (not _enters or _enters(one["name"])):
                    yield from visit(one["name"], (*above, one["ino"]))
            if not topdown:
                yield shown

        start = self._strip_protocol(path)
        if found := attempt(self.info, start):
            yield from visit(start, (found["ino"],))
