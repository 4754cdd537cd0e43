"""Holds a lock and commits to SQLite until /data/stop exists. Logs each error and each pause."""
import fcntl
import os
import sqlite3
import time

lock = os.open("/data/lock", os.O_WRONLY | os.O_CREAT, 0o666)
fcntl.flock(lock, fcntl.LOCK_EX)
database = sqlite3.connect("/data/db", isolation_level=None)
database.execute("create table t(n)")
acknowledged, last = 0, time.monotonic()
while not os.path.exists("/data/stop"):
    try:
        database.execute("insert into t values(1)")
        acknowledged += 1
    except sqlite3.Error as error:
        print("error:", error, flush=True)
        database.close()
        database = sqlite3.connect("/data/db", isolation_level=None)
    time.sleep(0.02)
    if time.monotonic() - last > 0.3:
        print(f"pause of {time.monotonic() - last:.2f} s", flush=True)
    last = time.monotonic()
assert database.execute("pragma integrity_check").fetchone() == ("ok",)
assert database.execute("select count(*) from t").fetchone()[0] >= acknowledged > 0
