"""The connections of this process. A forked child opens its own, and each ends with its process."""

import contextlib
import multiprocessing.util
import os
import sys
import threading
import weakref
from typing import NamedTuple, Protocol

from ._native import Connection, owes_files, settle_files


class Options(NamedTuple):
    master: str | None
    identity: str | None
    timeout: float | None
    at: str | None


class Wrapper(Protocol):
    def prepare_exit(self) -> None:
        """Passes all bytes on to the file, because the interpreter does not free every object at its end."""


wrappers: weakref.WeakSet[Wrapper] = weakref.WeakSet()
# A connection works for the user and the group that have opened it.
_Key = tuple[Options, int, int]
_connections: dict[_Key, Connection] = {}
# A lock of the parent may be held by a thread that the child lacks.
_locks: dict[tuple[int, _Key], threading.RLock] = {}


def connection(options: Options) -> Connection:
    key = options, os.geteuid(), os.getegid()
    known = _connections.get(key)
    if known is not None and known.is_usable():
        return known
    with _locks.setdefault((os.getpid(), key), threading.RLock()):
        known = _connections.get(key)
        if known is None or not known.is_usable():
            known = _connections[key] = _connect(options)
            # Unlike atexit, this also runs in the children of multiprocessing.
            multiprocessing.util.Finalize(None, _end, (key,), exitpriority=-100)
        return known


def _connect(options: Options) -> Connection:
    try:
        return Connection(*options)
    except OSError as error:
        if not (options.master or "").replace("-", "_").isidentifier():
            raise
        hint = f"if {options.master!r} is a directory, its URL needs three slashes: dfs:///{options.master}"
        raise OSError(error.errno, f"{error.strerror}; {hint}") from None


def _end(key: _Key) -> None:
    """Ends a session that no thread and no open file still needs. Any other ends with the interpreter, or expires."""
    for wrapper in list(wrappers):
        # The file has noted a failure, and the exit reports it.
        with contextlib.suppress(OSError, ValueError):
            wrapper.prepare_exit()
    if multiprocessing.parent_process() and multiprocessing.get_start_method() != "spawn":
        _end_forked_child(has_failed=sys.exception() is not None)
    is_idle = threading.active_count() == 1 and not owes_files()
    if is_idle and (ending := _connections.pop(key, None)):
        with contextlib.suppress(OSError):
            ending.shutdown()


def _end_forked_child(has_failed: bool) -> None:
    """Such a child waits for its threads, and then ends without the C library's exit."""
    others = [one for one in threading.enumerate() if not one.daemon and one is not threading.current_thread()]

    def settle() -> None:
        for thread in others:
            thread.join()
        for stream in sys.stdout, sys.stderr:
            with contextlib.suppress(AttributeError, ValueError, OSError):
                stream.flush()
        settle_files(has_failed)

    if others:
        threading.Thread(target=settle).start()
    else:
        settle()
