"""The tests need a cluster, which tests/tests/e2e/masters/python.rs starts. They run as root on its first machine."""

import os
import signal
import subprocess
import sys
import tempfile

import pytest

import dfs

# A shell starts its background jobs with Ctrl-C ignored, and the interpreters of the tests would inherit that.
signal.signal(signal.SIGINT, signal.default_int_handler)


@pytest.fixture
def fs():
    return dfs.FileSystem()


@pytest.fixture
def top(fs, request):
    """An empty directory in the cluster."""
    path = "/" + request.node.name.replace("[", "-").replace("]", "").replace(" ", "-")
    fs.mkdir(path)
    return path


@pytest.fixture
def shell():
    """Runs a script on the machine, where `mnt/dfs` is a mount of the cluster."""

    def run(script):
        command = ["bash", "-euo", "pipefail", "-c", script]
        return subprocess.run(command, cwd=os.environ["DFS_ROOT"], check=True, stdout=subprocess.PIPE, text=True).stdout

    return run


@pytest.fixture
def python():
    """Starts another interpreter, with `fs` defined."""
    started = []

    def start(code, **environment):
        command = [sys.executable, "-u", "-c", f"import dfs, os, sys\nfs = dfs.FileSystem()\n{code}"]
        pipes = dict.fromkeys(["stdin", "stdout", "stderr"], subprocess.PIPE)
        started.append(subprocess.Popen(command, text=True, cwd=folder, env=os.environ | environment, **pipes))
        return started[-1]

    with tempfile.TemporaryDirectory() as folder:
        yield start
        for process in started:
            process.kill()
            process.communicate()
