"""The connections of this process. A forked child opens its own, and each ends with its process."""

import atexit
import collections
import contextlib
import functools
import multiprocessing.util
import os
import threading
import weakref
from collections.abc import Callable
from multiprocessing.reduction import ForkingPickler
from typing import Any, NamedTuple, NoReturn, Protocol

from ._native import Connection, owes_files, raise_loss, settle_files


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
# The masters of the first connection. A fork or a snapshot must not find another cluster after a `chdir`.
_masters: dict[_Key, str] = {}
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
            present = options._replace(at=None), *key[1:]
            known = _connections[key] = _connect(options._replace(master=_masters.get(present, options.master)))
            _masters.setdefault(present, known.masters())
            # Unlike atexit, this also runs in the children of multiprocessing.
            multiprocessing.util.Finalize(None, _end, (key,), exitpriority=-100)
            if multiprocessing.parent_process():
                ForkingPickler.dumps = _dump_unless_lost  # type: ignore[method-assign]
        return known


def _dump_unless_lost(*arguments: Any, dumps: Callable[..., memoryview] = ForkingPickler.dumps, **options: Any) -> memoryview:
    """Fails the task that has lost a dropped file, when its result is sent. A pool ignores the exit status of its workers."""
    raise_loss()
    return dumps(*arguments, **options)


class Hold:
    """While it lives, the connections of a snapshot stay. They keep that snapshot from expiring."""


_holds: weakref.WeakValueDictionary[Options, Hold] = weakref.WeakValueDictionary()
# Each URL and each task of Dask makes an instance, and need not connect again.
_recent: collections.deque[Hold] = collections.deque(maxlen=4)


def hold(options: Options) -> Hold:
    held = _holds.setdefault(options, new := Hold())
    if held is new:
        weakref.finalize(new, _disconnect, options).atexit = False
        _recent.append(new)
    return held


def _disconnect(options: Options) -> None:
    for key in list(_connections):
        if key[0] == options:
            _connections.pop(key, None)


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
    if multiprocessing.parent_process():
        # A forked child skips the C library's exit, and only this call learns its status.
        os._exit = functools.partial(_exit_child, os._exit)
    # A child waits for its threads only after this call.
    if any(not one.daemon and one is not threading.current_thread() for one in threading.enumerate()):
        atexit.register(_prepare_wrappers)
    else:
        _prepare_wrappers()
    is_idle = threading.active_count() == 1 and not owes_files()
    if is_idle and (ending := _connections.pop(key, None)):
        with contextlib.suppress(OSError):
            ending.shutdown()


def _prepare_wrappers() -> None:
    for wrapper in list(wrappers):
        # The file has noted a failure, and the exit reports it.
        with contextlib.suppress(OSError, ValueError):
            wrapper.prepare_exit()


def _exit_child(leave: Callable[[int], NoReturn], status: int) -> NoReturn:
    try:
        _prepare_wrappers()
        settle_files(status != 0)
    finally:
        leave(status)
