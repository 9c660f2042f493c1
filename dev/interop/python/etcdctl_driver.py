"""Runs `etcdctl lock` and `etcdctl elect`, one process per call. dev/interop/src/consensus.rs describes the requests.

The arguments are the server's HOST:PORT, the session timeout in seconds, and the path of etcdctl.
"""

import json
import os
import signal
import subprocess
import sys
from base64 import b64decode

from protocol import serve

ADDRESS, TTL, PROGRAM = sys.argv[1:]

# Holds the lock until it is terminated, and then succeeds.
COMMAND = "sleep 600 & echo $ETCD_LOCK_REV $!; wait 2>/dev/null"


def etcdctl(*arguments):
    """Starts etcdctl, and returns it with its first line."""
    command = [PROGRAM, "--endpoints", ADDRESS, "--dial-timeout=30s", "--write-out=json", *arguments]
    process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True)
    return process, process.stdout.readline()


class Locks:
    def __init__(self, thread):
        self.thread = thread
        self.held = {}

    def perform(self, kind, method, name, _arguments):
        if (kind, method) == ("mutex", "acquire"):
            process, line = etcdctl("lock", "--ttl", TTL, name, "--", "sh", "-c", COMMAND)
            revision, pid = line.split()
            self.held[name] = process, int(pid)
            return revision
        if (kind, method) == ("election", "acquire"):
            process, line = etcdctl("elect", name, self.thread)
            self.held[name] = process, process.pid
            return json.loads(line)["kvs"][0]["create_revision"]
        if method == "leader":
            process, line = etcdctl("elect", "--listen", name)
            process.kill()
            process.wait()
            return b64decode(json.loads(line)["kvs"][0]["value"]).decode()
        if method == "release":
            process, pid = self.held.pop(name)
            os.kill(pid, signal.SIGTERM)
            return process.wait()
        raise ValueError("no method: " + method)


# A shell kills all children once this driver has ended, even by SIGKILL.
os.setpgid(0, 0)
guardian = subprocess.Popen(["sh", "-c", "read unused; kill -KILL 0"], stdin=subprocess.PIPE)
serve(Locks)
