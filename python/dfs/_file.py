"""An open file. It has no buffer of its own, because the native part has the cache and the read-ahead."""

from __future__ import annotations

import errno
import io
import operator
import os
import sys
import threading
import traceback
import warnings
from types import TracebackType
from typing import TYPE_CHECKING, Any

from ._native import Handle
from ._sessions import Options, connection, writers

if TYPE_CHECKING:
    from _typeshed import ReadableBuffer, WriteableBuffer

# The most bytes of one native write, and of one step of `readinto`.
_PART = 1 << 20
# The bytes that `readline` searches at once.
_LINE = 8 << 10


class File(io.BufferedIOBase):
    """The result of `FileSystem.open`. With mode w or x it is a draft, which gets its name at `close`."""

    def __init__(self, options: Options, path: str, mode: str, autocommit: bool = True) -> None:
        self._handle: Handle | None = None
        self._handle = connection(options).open(path, mode)
        self.path = path
        self.mode = mode
        self._options = options
        self._lock = threading.RLock()
        self._position = self._handle.size() if mode == "ab" else 0
        self._reads = "r" in mode or "+" in mode
        self._is_draft = mode[0] in "wx"
        self._autocommit = autocommit
        self._has_gap = False
        self._exception_at_open = sys.exception()
        # The handle of a closed file, until the end of its transaction.
        self._pending: Handle | None = None
        if mode != "rb":
            writers.add(self)

    def __repr__(self) -> str:
        return f"<dfs.File path={self.path!r} mode={self.mode!r}>"

    def __reduce__(self) -> tuple[Any, ...]:
        if self.mode != "rb":
            raise TypeError("only a file that is open for reading can be pickled")
        return File, (self._options, self.path, self.mode), {"_position": self.tell()}

    def _open(self) -> Handle:
        handle = self._handle
        if handle is None:
            raise ValueError("I/O operation on closed file")
        if handle.is_inherited() and self.mode == "rb":
            # A thread of the parent may have held the lock.
            self._lock = threading.RLock()
            handle = self._handle = connection(self._options).reopen(self.path, handle.ino)
        return handle

    @property
    def closed(self) -> bool:
        return self._handle is None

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
        return self._position

    def seek(self, offset: int, whence: int = os.SEEK_SET, /) -> int:
        if whence not in (os.SEEK_SET, os.SEEK_CUR, os.SEEK_END):
            raise ValueError(f"whence must be 0, 1 or 2, not {whence}")
        base = self.size if whence == os.SEEK_END else self.tell() * whence
        position = base + operator.index(offset)
        if not 0 <= position < 1 << 63:
            raise OSError(errno.EINVAL, os.strerror(errno.EINVAL), self.path)
        self._position = position
        return position

    def read(self, size: int | None = -1, /) -> bytes:
        # The range is reserved before any wait, because the threads of DuckDB each seek and then read one file.
        start, data = self._position, b""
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
        if size is None or not 0 <= size <= _LINE:
            rest = max(handle.size() - offset, 0)
            size = rest if size is None or size < 0 else min(size, rest)
        return handle.read(size, offset)

    def read1(self, size: int = -1, /) -> bytes:
        return self.read(_PART if size < 0 else size)

    def readinto(self, buffer: WriteableBuffer, /) -> int:
        view, filled = _bytes_of(buffer), 0
        while data := self.read(min(len(view) - filled, _PART)):
            view[filled : filled + len(data)] = data
            filled += len(data)
        return filled

    def readline(self, size: int | None = -1, /) -> bytes:
        left, parts = sys.maxsize if size is None or size < 0 else size, []
        self._open()
        with self._lock:
            while data := self.read(min(left, _LINE)):
                line, found, rest = data.partition(b"\n")
                parts.append(line + found)
                self._position -= len(rest)
                left = 0 if found else left - len(data)
        return b"".join(parts)

    def write(self, buffer: ReadableBuffer, /) -> int:
        self._writer()
        with self._lock:
            had_gap, self._has_gap = self._has_gap, True
            view = _bytes_of(buffer)
            for start in range(0, len(view), _PART):
                part = buffer if type(buffer) is bytes and len(view) <= _PART else bytes(view[start : start + _PART])
                self._position = self._open().write(part, self._position)
            self._has_gap = had_gap
        return len(view)

    def truncate(self, size: int | None = None, /) -> int:
        size = self._position if size is None else size
        self._writer().truncate(size)
        return size

    def _writer(self) -> Handle:
        if not self.writable():
            raise io.UnsupportedOperation("the file is not open for writing")
        if self._open().is_inherited():
            raise OSError(errno.EBADF, "the file belongs to the parent process; open it again", self.path)
        return self._open()

    def flush(self) -> None:
        """Does nothing: other clients see each write to a named file at once, and `close` makes it durable."""
        self._open()

    def close(self) -> None:
        """Makes the file durable, and gives a draft its name.

        Libraries also close a file when they fail halfway. A draft is therefore discarded if an exception
        has been raised since its open and is still being handled. That exception is then raised again.
        """
        if not self.closed and self._is_draft and _is_finalizer():
            self.abandon()
        if self._handle is None or self.mode == "rb" or self._handle.is_inherited():
            self._handle = None
            return
        with self._lock:
            handle, self._handle = self._handle, None
        if self._is_draft:
            failure = sys.exception()
            if failure is not None and failure is not self._exception_at_open:
                failure.add_note(f"dfs has discarded the unfinished file {self.path!r}")
                del handle
                raise failure
            if self._has_gap:
                del handle
                raise OSError(errno.EIO, "an earlier write has failed, so the file was discarded", self.path)
        self._pending = handle
        del handle
        if self._autocommit or not self._is_draft:
            self.commit()

    def commit(self) -> None:
        """Ends the file's part in a transaction of fsspec."""
        self.close()
        handle, self._pending = self._pending, None
        try:
            if handle is not None:
                handle.commit()
        finally:
            # A traceback would keep a failed draft in its quota.
            del handle

    def discard(self) -> None:
        """Closes a draft without giving it its name. Any other file is closed as usual."""
        if self._is_draft:
            self._handle = self._pending = None
        self.close()

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if error is None:
            self.close()
        elif isinstance(error, SystemExit | GeneratorExit):
            # These print no traceback.
            self.abandon()
            self.close()
        else:
            self.discard()

    def abandon(self) -> None:
        """Discards a draft that the program has lost or left open, which may be unfinished."""
        if self._handle is not None and self._is_draft:
            is_own = not self._handle.is_inherited()
            self.discard()
            if is_own:
                warnings.warn(f"dfs has discarded {self.path!r}, because it was never closed", RuntimeWarning, 2)

    def _dealloc_warn(self, _: object) -> None:
        """The wrappers of `io` call this when they are deleted, before they close the file."""
        self.abandon()

    def __del__(self) -> None:
        self.abandon()
        self.close()


class Compressed(io.BufferedIOBase):
    """A compressor that also closes its file. Those of the standard library do not."""

    def __init__(self, compressor: io.BufferedIOBase, file: File) -> None:
        self._compressor = compressor
        self._file = file
        self._is_closed = False

    @property
    def closed(self) -> bool:
        return self._is_closed

    def writable(self) -> bool:
        return True

    def write(self, buffer: ReadableBuffer, /) -> int:
        return self._compressor.write(buffer)

    def tell(self) -> int:
        return self._compressor.tell()

    def flush(self) -> None:
        """Does nothing, because the compressor's flush would make the file larger."""

    def close(self) -> None:
        was_closed, self._is_closed = self._is_closed, True
        if not was_closed and not self._file.closed:
            with self._file:
                self._compressor.close()

    def _dealloc_warn(self, _: object) -> None:
        self.__del__()

    def __del__(self) -> None:
        self.close()


def _is_finalizer() -> bool:
    """Whether the caller is a `__del__`, as that of a library's writer that the program has lost."""
    return any(frame.f_code.co_name == "__del__" for frame, _ in traceback.walk_stack(sys._getframe()))


def _bytes_of(buffer: ReadableBuffer) -> memoryview:
    view = memoryview(buffer)
    return view.cast("B") if view.nbytes else memoryview(b"")
