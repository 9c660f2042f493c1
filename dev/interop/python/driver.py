"""Runs calls of redis-py's Lock. Requests use redis-py's own method names, and times in milliseconds."""

import sys

import redis
from protocol import serve


class Locks:
    """The locks of one thread; each has the lifetime that it was last acquired with."""

    def __init__(self, client):
        self.client = client
        self.locks = {}

    def perform(self, _kind, method, name, arguments):
        numbers = [int(argument) / 1000 for argument in arguments]
        if method == "acquire":
            # LIFETIME [WAIT]: waits indefinitely without WAIT, and tries once if WAIT is 0.
            lock = self.client.lock(name, timeout=numbers[0])
            self.locks[name] = lock
            wait = numbers[1] if len(numbers) > 1 else None
            return lock.acquire(blocking=wait != 0, blocking_timeout=wait)
        lock = self.locks.get(name) or self.client.lock(name)
        if method == "extend":
            return lock.extend(numbers[0], replace_ttl=True)
        if method == "release":
            return lock.release() or "-"
        if method in ("locked", "owned", "reacquire"):
            return getattr(lock, method)()
        raise ValueError("no method: " + method)


client = redis.Redis(host=sys.argv[1], port=int(sys.argv[2]))
serve(lambda _thread: Locks(client))
