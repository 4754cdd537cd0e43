"""The connections of this process. A forked child opens its own, and each ends with its process."""

import contextlib
import io
import multiprocessing.util
import os
import threading
import weakref
from typing import NamedTuple

from ._native import Connection


class Options(NamedTuple):
    master: str | None
    identity: str | None
    timeout: float | None


writers: weakref.WeakSet[io.IOBase] = weakref.WeakSet()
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
            known = _connections[key] = Connection(*options)
            # Unlike atexit, this also runs in the children of multiprocessing.
            multiprocessing.util.Finalize(None, _end, (key,), exitpriority=-100)
        return known


def _end(key: _Key) -> None:
    """Ends a session that no thread and no open file still needs. Any other ends with the interpreter, or expires."""
    is_idle = threading.active_count() == 1 and all(file.closed for file in list(writers))
    if is_idle and (ending := _connections.pop(key, None)):
        with contextlib.suppress(OSError):
            ending.shutdown()
