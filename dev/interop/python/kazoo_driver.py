"""Runs calls of kazoo's Lock. dev/interop/src/consensus.rs describes the requests.

The arguments are the server's HOST:PORT and the session timeout in seconds.
"""

import sys
from functools import partial

from kazoo.client import KazooClient
from kazoo.recipe.lock import Lock
from protocol import serve


class CuratorLock(Lock):
    _NODE_NAME = "-lock-"
    _EXCLUDE_NAMES = ["-lock-"]


KINDS = {"mutex": partial(Lock, extra_lock_patterns=["-lock-"]), "subclass": CuratorLock, "unmodified": Lock}


class Locks:
    def __init__(self, thread):
        self.thread = thread
        self.locks = {}

    def perform(self, kind, method, name, _arguments):
        if method == "release":
            return self.locks.pop(name).release()
        lock = self.locks[name] = KINDS[kind](client, name, self.thread)
        if method == "try":
            return lock.acquire(blocking=False)
        lock.acquire()
        return client.exists(f"{name}/{lock.node}").czxid


client = KazooClient(sys.argv[1], timeout=int(sys.argv[2]))
client.start(timeout=60)
serve(Locks)
