"""Commits to SQLite until /data/stop exists. Logs each error and each pause.

With a name, it shares the database with other pods. Without one, it holds a lock.
"""
import fcntl
import os
import sqlite3
import sys
import time

name = "".join(sys.argv[1:])
lock = os.open(f"/data/{name}lock", os.O_WRONLY | os.O_CREAT, 0o666)
fcntl.flock(lock, fcntl.LOCK_EX)
database = sqlite3.connect("/data/db", isolation_level=None, timeout=60)
database.execute("create table if not exists t(n)")
before = database.execute("select count(*) from t").fetchone()[0]
database.execute("insert into t values(1)")
with open(f"/data/{name}.began", "w") as file:
    print(before, file=file)
acknowledged, last = 0, time.monotonic()
while not os.path.exists("/data/stop"):
    try:
        database.execute("insert into t values(1)")
        acknowledged += 1
    except sqlite3.Error as error:
        print("error:", error, flush=True)
        database.close()
        database = sqlite3.connect("/data/db", isolation_level=None, timeout=60)
    time.sleep(0.02)
    if time.monotonic() - last > 0.3:
        print(f"pause of {time.monotonic() - last:.2f} s", flush=True)
    last = time.monotonic()
assert database.execute("pragma integrity_check").fetchone() == ("ok",)
assert database.execute("select count(*) from t").fetchone()[0] > before + acknowledged > before
