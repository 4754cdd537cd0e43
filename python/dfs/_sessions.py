"""The connections of this process. A forked child opens its own, and each ends with its process."""

import contextlib
import multiprocessing.util
import os
import threading
import weakref
from typing import NamedTuple, Protocol

from ._native import Connection


class Options(NamedTuple):
    master: str | None
    identity: str | None
    timeout: float | None


class Writer(Protocol):
    @property
    def closed(self) -> bool: ...
    def abandon(self) -> None: ...


writers: weakref.WeakSet[Writer] = weakref.WeakSet()
_connections: dict[Options, Connection] = {}
# A lock of the parent may be held by a thread that the child lacks.
_locks: dict[tuple[int, Options], threading.RLock] = {}


def connection(options: Options) -> Connection:
    known = _connections.get(options)
    if known is not None and known.is_usable():
        return known
    with _locks.setdefault((os.getpid(), options), threading.RLock()):
        known = _connections.get(options)
        if known is None or not known.is_usable():
            known = _connections[options] = Connection(*options)
            # Unlike atexit, this also runs in the children of multiprocessing.
            multiprocessing.util.Finalize(None, _end, (options,), exitpriority=-100)
        return known


def _end(options: Options) -> None:
    files = list(writers)
    for file in files:
        file.abandon()
    # The interpreter closes the other files later, after the buffers around them.
    if all(file.closed for file in files) and (ending := _connections.pop(options, None)):
        # The session expires otherwise.
        with contextlib.suppress(OSError):
            ending.shutdown()
