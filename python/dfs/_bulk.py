"""fsspec's calls for many files. Small ones share batches and travel in parallel, and others go one by one."""

from __future__ import annotations

import contextlib
import errno
import glob
import operator
import os
import re
import shutil
import stat
import sys
from collections.abc import Callable, Iterator, Sequence
from typing import Any, Self

from fsspec import AbstractFileSystem
from fsspec.callbacks import DEFAULT_CALLBACK, Callback

from . import _native
from ._local import pairs_below, whole_file

Path = str | os.PathLike[str]
Bounds = int | None | Sequence[int | None]
# A source and its target.
Pair = tuple[Any, Any]

# A larger file fills the link alone, and is not held in memory.
_SMALL = 4 << 20
# Up to this size, storing a file again is faster than the three requests of a clone.
_UNCLONED = 64 << 10
# The most bytes and files of one native call.
_GROUP_BYTES = 32 << 20
_GROUP_FILES = 4096


class BulkCalls(AbstractFileSystem):  # type: ignore[misc]
    """The part of `FileSystem` for many files. fsspec's loops still serve transactions and the options of `open`."""

    auto_mkdir: bool

    @property
    def _cluster(self) -> _native.Connection:
        raise NotImplementedError

    def _is_batched(self, options: dict[str, Any]) -> bool:
        return not self._intrans and options.keys() <= {"mode"}

    def pipe(self, path: Any, value: Any = None, **options: Any) -> None:
        if not isinstance(path, dict) or not self._is_batched(options):
            super().pipe(path, value, **options)
            return
        with _Uploads(self._cluster, options, self.auto_mkdir) as uploads:
            for target, data in path.items():
                if isinstance(data, bytes | bytearray | memoryview) and memoryview(data).nbytes <= _SMALL:
                    uploads.add(self._strip_protocol(target), bytes(data))
                else:
                    uploads.send()
                    self.pipe_file(target, data, **options)

    def put(
        self,
        lpath: Any,
        rpath: Any,
        recursive: bool = False,
        callback: Callback = DEFAULT_CALLBACK,
        maxdepth: int | None = None,
        **options: Any,
    ) -> None:
        if not (isinstance(lpath, list) and isinstance(rpath, list)):
            for one in map(os.fspath, lpath if isinstance(lpath, list) else [lpath]):
                if glob.has_magic(one) and os.path.lexists(one):
                    raise ValueError(f"{one!r} is both a name and a pattern; write {glob.escape(one)!r} for the name")
        pairs = _Plan(self).of(AbstractFileSystem.put, lpath, rpath, recursive, maxdepth=maxdepth)
        if recursive and maxdepth is None:
            entered = {os.path.dirname(source) for source, _ in pairs}
            links = [pair for pair in pairs if pair[0] not in entered and os.path.islink(pair[0])]
            pairs += [below for link in links for below in pairs_below(*link)]
        is_batched = self._is_batched(options)
        callback.set_size(len(pairs))
        with _Uploads(self._cluster, options, True, callback) as uploads:
            for source, target in pairs:
                found = os.stat(source)
                if is_batched and stat.S_ISDIR(found.st_mode):
                    uploads.add(self._strip_protocol(target), None, source)
                elif is_batched and stat.S_ISREG(found.st_mode) and found.st_size <= _SMALL:
                    with open(source, "rb", buffering=0) as file:
                        uploads.add(self._strip_protocol(target), file.readall(), source)
                else:
                    uploads.send()
                    with _step(callback, source, target) as child:
                        self.put_file(source, target, callback=child, **options)

    def get(
        self,
        rpath: Any,
        lpath: Any,
        recursive: bool = False,
        callback: Callback = DEFAULT_CALLBACK,
        maxdepth: int | None = None,
        **options: Any,
    ) -> None:
        if options:
            super().get(rpath, lpath, recursive, callback, maxdepth, **options)
            return
        pairs = _Plan(self).of(AbstractFileSystem.get, rpath, lpath, recursive, maxdepth=maxdepth)
        callback.set_size(len(pairs))
        contents = self._small_files([source for source, _ in pairs], _SMALL)
        for (source, target), data in zip(pairs, contents, strict=True):
            if isinstance(data, OSError):
                raise data
            with _step(callback, source, target) as child:
                if data is None or not isinstance(target, str | os.PathLike):
                    self.get_file(source, target, callback=child)
                    continue
                with whole_file(target) as file:
                    file.write(data)
                _complete(child, len(data))

    def _small_files(self, paths: Sequence[Path], most: int) -> Iterator[bytes | OSError | None]:
        """The bytes of each file, or the error of an outage. `None` leaves a file to its single call."""
        names, done = [self._strip_protocol(path) for path in paths], 0
        while done < len(names):
            group = _native.read_files(self._cluster, names[done : done + _GROUP_FILES], most)
            done += len(group)
            yield from group

    def cat(self, path: Any, recursive: bool = False, on_error: str = "raise", **options: Any) -> Any:
        if options:
            return super().cat(path, recursive, on_error, **options)
        names = self.expand_path(path, recursive=recursive)
        if not isinstance(path, list) and names == [self._strip_protocol(path)]:
            return self.cat_file(names[0])
        found: dict[str, bytes | OSError] = {}
        for name, data in zip(names, self._small_files(names, _SMALL), strict=True):
            try:
                if isinstance(data, OSError):
                    raise data
                found[name] = self.cat_file(name) if data is None else data
            except OSError as error:
                if on_error == "raise":
                    raise
                if on_error == "return":
                    found[name] = error
        return found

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
        results = _native.read_ranges(self._cluster, list(ranges))
        for result in results:
            if isinstance(result, OSError) and on_error != "return":
                raise result
        return results

    def cp_file(self, path1: Path, path2: Path, **options: Any) -> None:
        """Copies a file. The copy shares its stored bytes, except in a transaction."""
        if self.info(path1)["type"] == "directory":
            self.makedirs(path2, exist_ok=True)
        elif self._intrans:
            mode = "xb" if options.get("mode") == "create" else "wb"
            with self.open(path1) as source, self.open(path2, mode) as target:
                shutil.copyfileobj(source, target, 1 << 20)
        else:
            with _Uploads(self._cluster, options, self.auto_mkdir) as uploads:
                uploads.add(self._strip_protocol(path2), self._strip_protocol(path1))

    def copy(
        self,
        path1: Any,
        path2: Any,
        recursive: bool = False,
        maxdepth: int | None = None,
        on_error: str | None = None,
        **options: Any,
    ) -> None:
        on_error = on_error or ("ignore" if recursive else "raise")
        absent = () if on_error == "raise" else (FileNotFoundError,)
        pairs = _Plan(self).of(AbstractFileSystem.copy, path1, path2, recursive, maxdepth, **options)
        sources, targets = ([self._strip_protocol(pair[side]) for pair in pairs] for side in (0, 1))
        # A copy of a copy must wait for it.
        if len(pairs) > 1 and not self._intrans and set(sources).isdisjoint(targets):
            # The loop below then finds the file that has vanished meanwhile, and continues after it.
            with contextlib.suppress(*absent):
                self._copy_all(sources, targets, absent, options)
                return
        super().copy(sources, targets, on_error=on_error, **options)

    def _copy_all(
        self, sources: list[str], targets: list[str], absent: tuple[type[OSError], ...], options: dict[str, Any]
    ) -> None:
        with _Uploads(self._cluster, options, self.auto_mkdir) as uploads:
            for source, target, data in zip(sources, targets, self._small_files(sources, _UNCLONED), strict=True):
                if isinstance(data, OSError):
                    raise data
                try:
                    is_directory = data is None and self.info(source)["type"] == "directory"
                except absent:
                    continue
                uploads.add(target, None if is_directory else source if data is None else data)

    def rm(self, path: Path | Sequence[Path], recursive: bool = False, maxdepth: int | None = None) -> None:
        """Removes files, and with `recursive` trees. It follows no link, and a name goes before a pattern."""
        names: list[str] = []
        for one in [path] if isinstance(path, str | os.PathLike) else path:
            name = self._strip_protocol(one)
            if name == "/":
                raise OSError(errno.EINVAL, "the root cannot be removed", name)
            names += self._matches(one, maxdepth, follow_links=False) or [name]
        depth = None if not recursive else sys.maxsize if maxdepth is None else maxdepth
        # Entries go before their directories.
        _native.remove(self._cluster, sorted(dict.fromkeys(names), key=lambda name: -name.count("/")), depth)


class _Plan:
    """Stands in for a file system, so that fsspec's own `put`, `get` and `copy` decide the target of each source."""

    def __init__(self, fs: AbstractFileSystem) -> None:
        self._fs = fs
        self._pairs: list[Pair] = []

    def __getattr__(self, name: str) -> Any:
        return getattr(self._fs, name)

    def put_file(self, source: Any, target: Any, **_: Any) -> None:
        self._pairs.append((source, target))

    get_file = cp_file = put_file

    def of(self, call: Callable[..., None], source: Any, *arguments: Any, **options: Any) -> list[Pair]:
        if call is not AbstractFileSystem.put and isinstance(source, str) and glob.has_magic(source) and self.lexists(source):
            # fsspec plans other targets for anything that looks like a pattern.
            name, source = source, re.sub(r"[*?[]", "_", source)
            self.__dict__["expand_path"] = lambda _, **limits: self._fs.expand_path(name, **limits)
        call(self, source, *arguments, **options)
        return self._pairs


class _Uploads:
    """Stores files in groups. After a failure of its caller it still stores the earlier ones, but not after Ctrl-C."""

    def __init__(
        self,
        cluster: _native.Connection,
        options: dict[str, Any],
        makes_parents: bool,
        callback: Callback = DEFAULT_CALLBACK,
    ) -> None:
        self._is_exclusive = options.get("mode") == "create"
        self._cluster = cluster
        self._makes_parents = makes_parents
        self._callback = callback
        self._group: list[tuple[str, bytes | str | None, Any]] = []
        self._bytes = 0

    def add(self, target: str, content: bytes | str | None, source: Any = None) -> None:
        """Adds a file with these bytes, a clone of this path, or else a directory. The callback gets `source`."""
        self._group.append((target, content, source))
        self._bytes += len(content or "")
        if self._bytes >= _GROUP_BYTES or len(self._group) >= _GROUP_FILES:
            self.send()

    def send(self) -> None:
        group, self._group, self._bytes = self._group, [], 0
        if group:
            _native.write_files(self._cluster, [entry[:2] for entry in group], self._is_exclusive, self._makes_parents)
        for target, content, source in group if self._callback is not DEFAULT_CALLBACK else []:
            with _step(self._callback, source, target) as child:
                _complete(child, len(content or ""))

    def __enter__(self) -> Self:
        return self

    def __exit__(self, _kind: object, error: BaseException | None, _trace: object) -> None:
        if error is None or isinstance(error, Exception) and not isinstance(error, TimeoutError):
            self.send()


@contextlib.contextmanager
def _step(callback: Callback, source: Any, target: Any) -> Iterator[Callback]:
    """The callback of one file. The file counts once its block has ended."""
    with callback.branched(source, target) as child:
        yield child
    callback.relative_update(1)


def _complete(callback: Callback, size: int) -> None:
    callback.set_size(size)
    callback.relative_update(size)


def _each(bounds: Any, count: int) -> list[int | None]:
    every = bounds if hasattr(bounds, "__len__") else [bounds] * count
    return [None if bound is None else operator.index(bound) for bound in every]
