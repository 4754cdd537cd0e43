"""System calls that Python lacks, child processes, and the signs of life by which a hang is judged."""

import ctypes
import errno
import mmap
import os
import re
import signal
import time
import traceback
from collections.abc import Callable

PAGE = mmap.PAGESIZE
LINUX = [int(number) for number in re.findall(r"\d+", os.uname().release)[:2]]
PUNCH_HOLE = 3
FOUND, BROKEN = 1, 2
LIBC = ctypes.CDLL(None, use_errno=True)
LIBC.mmap.restype = ctypes.c_long
# All processes share this text. The watchdog reports it once it stops changing.
STEP = mmap.mmap(-1, 2012)


class Finding(Exception):
    """The file system has broken a rule."""


def require(holds: object, otherwise: str) -> None:
    if not holds:
        raise Finding(otherwise)


def announce(step: str) -> None:
    STEP[:2000] = step.encode()[:2000].ljust(2000)
    progress()


def progress() -> None:
    STEP[2000:] = time.monotonic_ns().to_bytes(12, "big")


def last_step() -> str:
    return STEP[:2000].decode().strip()


def until(step: str, condition: Callable[[], object]) -> None:
    """Waits without a limit of its own, because the watchdog ends each silence."""
    announce(step)
    while not condition():
        time.sleep(0.02)


def libc(name: str, *arguments: int | str) -> int:
    result: int = getattr(LIBC, name)(*(ctypes.c_long(a) if isinstance(a, int) else a.encode() for a in arguments))
    if result == -1:
        raise OSError(ctypes.get_errno(), f"{name}: {os.strerror(ctypes.get_errno())}")
    return result


def error_name(error: OSError) -> str:
    return errno.errorcode[error.errno or errno.EIO]


def spawn(work: Callable[[], int | None]) -> int:
    """Runs `work` in a child, which prints its own finding."""
    if pid := os.fork():
        return pid
    code = BROKEN
    try:
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
        libc("prctl", 1, signal.SIGTERM)  # PR_SET_PDEATHSIG
        code = work() or 0
    except (Finding, OSError) as finding:
        print(f"FINDING {last_step()}: {finding}")
        code = FOUND
    except Exception:
        traceback.print_exc()
        raise
    finally:
        os._exit(code)


def join(pid: int) -> int:
    code = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
    require(code >= 0, f"a program died of signal {-code}")
    return code


def get(path: str) -> bytes:
    with open(path, "rb", 0) as file:
        return file.read()


def put(path: str, data: bytes, mode: str = "wb", sync: bool = False) -> None:
    with open(path, mode) as file:
        file.write(data)
        if sync:
            file.flush()
            os.fsync(file)


def send(fd: int, at: int, length: int) -> bytes:
    with open(os.memfd_create("sent"), "rb", 0) as sink:
        return os.pread(sink.fileno(), os.sendfile(sink.fileno(), fd, at, length), 0)


def copy(source: int, target: int, at: int, to: int, length: int) -> int:
    done = 0
    while done < length and (more := os.copy_file_range(source, target, length - done, at + done, to + done)):
        done += more
    return done


class Mapping:
    """A shared mapping. The kernel copies its bytes, so a bad page gives EFAULT instead of SIGBUS."""

    LENGTH = 1 << 23

    def __init__(self, fd: int, writable: bool = True) -> None:
        self.address = libc("mmap", 0, self.LENGTH, mmap.PROT_READ | mmap.PROT_WRITE * writable, mmap.MAP_SHARED, fd, 0)
        self.buffer = os.memfd_create("mapped")

    def transfer(self, call: str, at: int, length: int) -> None:
        if libc(call, self.buffer, self.address + at, length, 0) < length:
            raise OSError(errno.EFAULT, "SIGBUS")

    def load(self, at: int, length: int) -> bytes:
        self.transfer("pwrite", at, length)
        return os.pread(self.buffer, length, 0)

    def store(self, at: int, data: bytes) -> None:
        self.transfer("pread", at, os.pwrite(self.buffer, data, 0))

    def sync(self) -> None:
        libc("msync", self.address, self.LENGTH, 4)  # MS_SYNC

    def close(self) -> None:
        libc("munmap", self.address, self.LENGTH)
        os.close(self.buffer)
