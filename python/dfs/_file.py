"""An open file. The native part has the cache, the read-ahead and the buffer of appends.

One rule decides about a draft. `close` stores it, as does dropping the file or a good end of the program. It is
discarded if a write has failed, if its `with` block ends in an error, if the caller discards it, or if the program fails
while it holds the file. A draft that is never closed also yields to a later file that the program has stored at its path.
Writing and closing use no global names, because a wrapper may do both after the interpreter has cleared this module.
"""

from __future__ import annotations

import asyncio
import errno
import io
import itertools
import operator
import os
import sys
import threading
from collections.abc import Callable, Iterator
from types import TracebackType
from typing import TYPE_CHECKING, Any

from ._native import Handle

if TYPE_CHECKING:
    from _typeshed import ReadableBuffer, WriteableBuffer

    from ._filesystem import FileSystem

# The first and the largest number of bytes that `readline` fetches at once.
_LINES_MIN = 8 << 10
_LINES_MAX = 256 << 10


class File(io.BufferedIOBase):
    """The result of `FileSystem.open`. With mode w or x it is a draft, which gets its name at `close`."""

    # The most bytes of one native write, and so of an append that no other writer can split.
    _PART = 1 << 20
    # These end a generator or a task that waits for more data, and are no errors.
    _ENDS = (GeneratorExit, asyncio.CancelledError)

    closed = False
    # fsspec's `blockcache::` sets the cache, and fills it in such blocks.
    cache: Any = None
    blocksize = 1 << 20

    def __init__(self, fs: FileSystem, path: str, mode: str, autocommit: bool = True) -> None:
        self._handle: Handle | None = fs._cluster.open(path, mode)
        self.fs = fs
        self.path = path
        self.mode = mode
        self._lock = threading.RLock()
        self._reads = "r" in mode or "+" in mode
        self._is_draft = mode[0] in "wx"
        self._is_staged = self._is_draft and not autocommit
        self._is_due = not threading.current_thread().daemon
        self._has_gap = self._is_doomed = self._is_dropped = self._has_left_end = False
        self._append_limit = 64 << 10
        # Returns the outermost text or compression layer, while there is one.
        self._wrapper: Callable[[], io.IOBase | None] = lambda: None
        # Whole lines that end at the position, and the number of bytes to fetch after them.
        self._lines = io.BytesIO()
        self._lines_bytes = self._next_lines = 0
        # The offset and the bytes that a run of small reads has fetched. A seek drops them.
        self._ahead: tuple[int, bytes] = (-1, b"")
        self._position = self._handle.size() if mode[0] == "a" else 0
        # The handle of a closed file, until the end of its transaction.
        self._pending: Handle | None = None
        if mode != "rb" and not self._is_staged:
            self._handle.owe(self._is_draft, mode[0] == "w", self._is_due)

    def __repr__(self) -> str:
        return f"<dfs.File path={self.path!r} mode={self.mode!r}>"

    def __reduce__(self) -> tuple[Any, ...]:
        if self.mode != "rb":
            raise TypeError("only a file that is open for reading can be pickled")
        return File, (self.fs, self.path, self.mode), {"_position": self.tell()}

    def _open(self) -> Handle:
        handle = self._handle
        if handle is None:
            raise ValueError("I/O operation on closed file")
        if handle.is_inherited() and self.mode == "rb":
            # A thread of the parent may have held the lock.
            self._lock = threading.RLock()
            handle = self._handle = self.fs._cluster.reopen(self.path, handle.ino)
        return handle

    @property
    def name(self) -> str:
        """The URL. A library could take the path for that of a local file."""
        return self.fs.unstrip_protocol(self.path)

    full_name = name

    @property
    def size(self) -> int:
        return self._open().size()

    def readable(self) -> bool:
        return self._reads

    def writable(self) -> bool:
        return self.mode != "rb"

    def seekable(self) -> bool:
        return True

    def tell(self) -> int:
        self._open()
        return self._position - self._lines_bytes + self._lines.tell()

    def _drop_lines(self) -> None:
        """Returns to the first unread line. The empty rest sends a running iteration to the new position."""
        with self._lock:
            self._position -= len(self._lines.read())
            self._lines, self._lines_bytes, self._next_lines = io.BytesIO(), 0, 0

    def seek(self, offset: int, whence: int = os.SEEK_SET, /) -> int:
        if whence not in (os.SEEK_SET, os.SEEK_CUR, os.SEEK_END):
            raise ValueError(f"whence must be 0, 1 or 2, not {whence}")
        base = self.size if whence == os.SEEK_END else self.tell() * whence
        position = base + operator.index(offset)
        if not 0 <= position < 1 << 63:
            raise OSError(errno.EINVAL, os.strerror(errno.EINVAL), self.path)
        if self._lines_bytes:
            self._drop_lines()
        # The own position tells it, because other programs may append at any time.
        self._has_left_end = self.mode == "ab" and (whence, offset) != (os.SEEK_END, 0) and (
            self._has_left_end or position < self._position
        )
        self._position, self._ahead = position, (-1, b"")
        return position

    def read(self, size: int | None = -1, /) -> bytes:
        if self._lines_bytes:
            self._drop_lines()
        start, (at, ahead) = self._position, self._ahead
        if size and at <= start < start + size <= at + len(ahead) and self._handle is not None:
            self._position = start + size
            return ahead[start - at : start - at + size]
        # The range is reserved before any wait, because the threads of DuckDB each seek and then read one file.
        data = b""
        end = self._position = start if size is None or size < 0 else start + size
        try:
            data = self._read_at(size, start)
        finally:
            if self._position == end:
                self._position = start + len(data)
        return data

    def _read_at(self, size: int | None, offset: int) -> bytes:
        handle = self._open()
        if not self._reads:
            raise io.UnsupportedOperation("the file is not open for reading")
        if self.cache is not None:
            return self._read_cached(offset, sys.maxsize if size is None or size < 0 else offset + size)
        if size is None or not 0 <= size <= _LINES_MIN:
            rest = max(handle.size() - offset, 0)
            size = rest if size is None or size < 0 else min(size, rest)
        elif size < _LINES_MIN and self.mode == "rb":
            # A lone small read, as of a header, fetches only its own bytes.
            at, ahead = self._ahead
            ahead = handle.read(_LINES_MIN if at <= offset <= at + len(ahead) else size, offset)
            self._ahead = offset, ahead
            return ahead[:size]
        return handle.read(size, offset)

    def _read_cached(self, start: int, end: int) -> bytes:
        cache = self.cache
        # That fetcher opens the path again, which may name another file by now.
        cache.multi_fetcher, end = None, min(end, cache.size)
        with self._lock:
            missing = set(range(start // cache.blocksize, end // cache.blocksize + 1)) - cache.blocks
            try:
                data = bytes(cache._fetch(start, end))
                missing = {block for block in missing if block * cache.blocksize >= cache.size}
            finally:
                # The cache lists blocks before it has them, and even one beyond the end. Later reads would get zeros.
                cache.blocks -= missing
        return data

    def _fetch_range(self, start: int, end: int) -> bytes:
        return self._open().read(end - start, start)

    def read1(self, size: int = -1, /) -> bytes:
        return self.read(self._PART if size < 0 else size)

    def readinto(self, buffer: WriteableBuffer, /) -> int:
        view, filled = self._bytes_of(buffer), 0
        while data := self.read(min(len(view) - filled, self._PART)):
            view[filled : filled + len(data)] = data
            filled += len(data)
        return filled

    def readline(self, size: int | None = -1, /) -> bytes:
        return self._lines.readline(size) or self._fetch_lines(-1 if size is None else size).readline(size)

    def __iter__(self) -> Iterator[bytes]:
        # No Python code runs for a single line.
        return itertools.chain.from_iterable(self._batches_of_lines())

    def _batches_of_lines(self) -> Iterator[io.BytesIO]:
        while True:
            lines = self._fetch_lines(-1)
            if not self._lines_bytes:
                return
            yield lines

    def _fetch_lines(self, most: int) -> io.BytesIO:
        """Returns the next whole lines. The first one may be cut after `most` bytes, if that is not negative."""
        self._open()
        with self._lock:
            if self._lines.tell() < self._lines_bytes:
                return self._lines
            size, start, parts, count = max(self._next_lines, _LINES_MIN), self._position, [], 0
            while data := self._read_at(size, start + count):
                parts.append(data[: data.rfind(b"\n") + 1] or data)
                count += len(parts[-1])
                size = min(2 * size, _LINES_MAX)
                if parts[-1].endswith(b"\n") or 0 <= most <= count:
                    break
            lines = b"".join(parts)
            if most >= 0 and not lines.endswith(b"\n"):
                lines = lines[:most]
            self._position = start + len(lines)
            self._lines, self._lines_bytes, self._next_lines = io.BytesIO(lines), len(lines), size
            return self._lines

    def write(self, buffer: ReadableBuffer, /) -> int:
        handle, view = self._writer(), self._bytes_of(buffer)
        if self._has_left_end:
            # zipfile would append the header that it means to correct.
            raise ValueError(f"mode a writes only at the end of {self.path}, so it cannot update an archive; use mode r+")
        with self._lock:
            try:
                for start in range(0, 0 if self._is_doomed else len(view), self._PART):
                    is_whole = type(buffer) is bytes and len(view) <= self._PART
                    part: Any = buffer if is_whole else bytes(view[start : start + self._PART])
                    if self.mode[0] == "a":
                        self._position = handle.append(part, self._append_limit)
                    else:
                        self._position = handle.write(part, self._position)
            except BaseException as error:
                self._has_gap = True
                handle.note_gap(repr(error))
                del handle
                raise
        return len(view)

    @staticmethod
    def _bytes_of(buffer: ReadableBuffer) -> memoryview:
        view = memoryview(buffer)
        return view.cast("B") if view.nbytes else memoryview(b"")

    def truncate(self, size: int | None = None, /) -> int:
        handle = self._writer()
        size = self._position if size is None else size
        handle.truncate(size)
        self._has_left_end = False
        return size

    def _writer(self) -> Handle:
        if self.mode == "rb":
            raise io.UnsupportedOperation("the file is not open for writing")
        handle = self._open()
        if handle.is_inherited():
            raise OSError(errno.EBADF, "the file belongs to the parent process; open it again", self.path)
        if self._lines_bytes:
            self._drop_lines()
        return handle

    def flush(self) -> None:
        """Sends the writes to a named file, so that they outlive this process."""
        handle = self._open()
        if self._is_dropped or handle.is_inherited():
            return
        if self.mode[0] == "r" and self.writable():
            handle.send_writes()
        elif self._append_limit < self._PART:
            handle.flush()

    def _join_appends(self) -> None:
        """Ignores flushes from now on, so that a compressor's header, data and trailer are one append."""
        self._append_limit = self._PART

    def close(self) -> None:
        """Makes the file durable, and gives a draft its name."""
        if self._handle is None or self.mode == "rb" or self._handle.is_inherited():
            self._handle, self.closed = None, True
            self._lines.seek(0, 2)
            return
        with self._lock:
            handle, self._handle, self.closed = self._handle, None, True
            self._lines.seek(0, 2)
        try:
            if handle is None:
                return
            if self._is_doomed:
                handle.discard()
            elif self._is_dropped and not self._is_staged:
                # Freeing the handle stores the file, and prints a failure that the finalizer would swallow.
                return
            elif self._is_draft and self._has_gap:
                handle.discard()
                raise OSError(errno.EIO, "an earlier write has failed, so the file was discarded", self.path)
            elif self._is_staged:
                self._pending = handle
            else:
                handle.commit()
        finally:
            # A traceback would keep a failed draft in its quota.
            del handle

    def commit(self) -> None:
        """Ends the file's part in a transaction of fsspec."""
        (self._wrapper() or self).close()
        handle, self._pending = self._pending, None
        try:
            if handle is not None:
                handle.commit()
        finally:
            del handle

    def discard(self) -> None:
        """Closes a draft without giving it its name. Any other file is closed as usual."""
        self._is_doomed, self._pending = self._is_draft, None
        self.close()

    def _note_end(self, error: BaseException | None) -> None:
        """Takes the end of a `with` block, before the wrappers close. After an error, they write into the void."""
        self._join_appends()
        if error is not None and self._is_draft and not self.closed:
            is_good_exit = isinstance(error, SystemExit) and error.code in (None, 0)
            self._is_doomed |= not is_good_exit and not isinstance(error, self._ENDS)

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._note_end(error)
        self.close()

    def _dealloc_warn(self, _: object) -> None:
        """The wrappers of `io` call this when they are deleted, before they close the file."""
        self._is_dropped = True

    def __del__(self) -> None:
        """Leaves the file open for the finalizers of its wrappers. It is stored when its handle is freed."""
