"""The text and compression layers above a file that is open for writing. Each passes the end of its `with` block on."""

from __future__ import annotations

import functools
import io
import weakref
from types import TracebackType
from typing import TYPE_CHECKING, Any

from fsspec.core import OpenFile

from ._file import File
from ._sessions import wrappers

if TYPE_CHECKING:
    from _typeshed import ReadableBuffer


class _Wrapper(io.IOBase):
    _file: File

    def prepare_exit(self) -> None:
        raise NotImplementedError

    def _register(self) -> None:
        self._file._wrapper = weakref.ref(self)
        wrappers.add(self)

    def _note_end(self, error: BaseException | None) -> None:
        self._file._note_end(error)

    def discard(self) -> None:
        """Closes a draft without giving it its name. Any other file is closed as usual."""
        self._note_end(Exception())
        self.close()

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._note_end(error)
        self.close()


class Text(_Wrapper, io.TextIOWrapper):
    """A text file."""

    def __init__(self, binary: File | Compressed, **options: Any) -> None:
        self._file = binary if isinstance(binary, File) else binary._file
        # The garbage collector may finalize a compressor before this wrapper.
        options["write_through"] = binary is not self._file
        io.TextIOWrapper.__init__(self, binary, **options)  # type: ignore[type-var]
        self._register()

    def prepare_exit(self) -> None:
        if not self.closed and not self.write_through and self._file._is_due:
            self.reconfigure(write_through=True)


class Compressed(_Wrapper, io.BufferedIOBase):
    """A compressor that also closes its file. Those of the standard library do not."""

    def __init__(self, compressor: io.BufferedIOBase, file: File) -> None:
        self._compressor = compressor
        self._file = file
        file._join_appends()
        self._register()

    @property
    def closed(self) -> bool:
        return self._file.closed

    def writable(self) -> bool:
        return True

    def write(self, buffer: ReadableBuffer, /) -> int:
        return self._compressor.write(buffer)

    def tell(self) -> int:
        return self._compressor.tell()

    def flush(self) -> None:
        """Does nothing, because the compressor's flush would make the file larger."""

    def close(self) -> None:
        if not self.closed:
            with self._file:
                self._compressor.close()

    def prepare_exit(self) -> None:
        if not self.closed and self._file._is_due:
            self._compressor.close()

    def _dealloc_warn(self, source: object) -> None:
        self._file._dealloc_warn(source)

    def __del__(self) -> None:
        self._dealloc_warn(self)
        self.close()


_enter_of_fsspec, _exit_of_fsspec = OpenFile.__enter__, OpenFile.__exit__


@functools.wraps(_enter_of_fsspec)
def _enter(self: OpenFile) -> Any:
    if self.fs.protocol != "dfs" or "r" in self.mode:
        return _enter_of_fsspec(self)
    text = {} if "b" in self.mode else {"encoding": self.encoding, "errors": self.errors, "newline": self.newline}
    self.fobjects = [self.fs.open(self.path, self.mode, compression=self.compression, **text)]
    return self.fobjects[0]


@functools.wraps(_exit_of_fsspec)
def _exit(self: OpenFile, *outcome: Any, _plain: Any = _exit_of_fsspec, _kinds: Any = (File, _Wrapper)) -> Any:
    if outcome[1:] and self.fobjects and isinstance(self.fobjects[0], _kinds):
        self.fobjects[0]._note_end(outcome[1])
    return _plain(self, *outcome)


# `fsspec.open` adds wrappers of its own, closes them without a sign of an error, and has no hook. Other files are not affected.
OpenFile.__enter__, OpenFile.__exit__ = _enter, _exit
