"""Signals, panics, forks and killed processes."""

import os
import signal
import time

import pytest


def signal_masters(number):
    for pid in os.environ["MASTER_PIDS"].split():
        os.kill(int(pid), number)


def test_a_panic_becomes_an_error_and_later_calls_work(top, python):
    code = f"""
draft = fs.open('{top}/a', 'wb')
for call in dfs._native.panic, draft.close:
    try:
        call()
    except OSError as error:
        print(error.errno)
fs.pipe('{top}/b', b'')
print(*fs.find('{top}'))"""
    assert python(code).communicate()[0] == f"5\n5\n{top}/b\n"


def test_a_child_reads_the_open_file_and_leaves_the_draft_alone(fs, top, python):
    code = f"""
fs.pipe('{top}/a', b'old')
reader, draft = fs.open('{top}/a'), fs.open('{top}/b', 'wb')
draft.write(reader.read(1))
fs.pipe('{top}/a', b'new')
if os.fork() == 0:
    print(reader.read())
    draft.close()
    sys.exit()
print(os.wait()[1], fs.exists('{top}/b'))
draft.write(reader.read())
draft.close()"""
    assert python(code).communicate() == ("b'ld'\n0 False\n", "")
    assert fs.cat(f"{top}/b") == b"old"


@pytest.mark.alone
@pytest.mark.parametrize(
    "work", ["fs.cat(path)", "fs.pipe(path, b'own')", "f = fs.open(path, 'ab'); f.write(b'.'); f.flush()"]
)
@pytest.mark.parametrize("pause", [0, 1])
def test_a_killed_process_delays_a_writer_for_less_than_a_second(fs, python, work, pause):
    """With a pause, the session is silent already."""
    path = "/killed"
    fs.pipe(path, b"old")
    victim = python(f"path = {path!r}; {work}; print(); input()")
    victim.stdout.readline()
    victim.kill()
    time.sleep(pause)
    began = time.monotonic()
    with fs.open(path, "ab") as file:
        file.write(b"more")
        file.flush()
        assert time.monotonic() - began < 1
    assert fs.cat(path).endswith(b"more")


@pytest.mark.alone
def test_during_an_outage_threads_run_and_ctrl_c_ends_the_wait(top, python):
    code = f"""
import signal, threading, time
hasty = dfs.FileSystem(timeout=3)
print(fs.exists('/'), hasty.exists('/'))
input()
for call in hasty.mkdir, hasty.exists, hasty.find:
    try:
        call('{top}/a')
    except TimeoutError as error:
        print(error.filename is not None)
threading.Timer(0.5, os.kill, (os.getpid(), signal.SIGINT)).start()
began = time.monotonic()
try:
    fs.exists('{top}/b')
except KeyboardInterrupt:
    print(time.monotonic() - began < 2)
input()
print(fs.exists('{top}/b'))"""
    waiter = python(code)
    assert waiter.stdout.readline() == "True True\n"
    signal_masters(signal.SIGSTOP)
    print(file=waiter.stdin, flush=True)
    assert [waiter.stdout.readline() for _ in range(4)] == ["True\n"] * 4
    signal_masters(signal.SIGCONT)
    assert waiter.communicate("\n") == ("False\n", "")


def test_a_stopped_appender_causes_no_conflict(fs, top, python, shell):
    code = f"""
with fs.open('{top}/log', 'ab') as file:
    file.write(b'1'); file.flush(); print(); input(); file.write(b'3')"""
    appender = python(code)
    appender.stdout.readline()
    appender.send_signal(signal.SIGSTOP)
    shell(f"printf 2 >> mnt/dfs{top}/log")
    appender.send_signal(signal.SIGCONT)
    assert appender.communicate("\n") == ("", "")
    assert fs.cat(f"{top}/log") == b"123"


@pytest.mark.alone
def test_an_interrupted_close_overwrites_no_later_write(fs, top, python):
    code = f"""
import signal, threading
file = fs.open('{top}/a', 'wb')
file.write(bytes(900_000))
print()
input()
threading.Timer(0.5, os.kill, (os.getpid(), signal.SIGINT)).start()
try:
    file.close()
except KeyboardInterrupt:
    print('interrupted')
fs.pipe('{top}/a', b'later')
print(sum(open(f'/proc/self/task/{{one}}/comm').read().startswith('dfs-calls') for one in os.listdir('/proc/self/task')))"""
    writer = python(code)
    writer.stdout.readline()
    signal_masters(signal.SIGSTOP)
    print(file=writer.stdin, flush=True)
    assert writer.stdout.readline() == "interrupted\n"
    signal_masters(signal.SIGCONT)
    # No second thread is left with the interrupted call.
    assert writer.communicate() == ("1\n", "")
    assert fs.cat(f"{top}/*") == {f"{top}/a": b"later"}
