"""Runs calls from standard input, one request and one reply per line.

A request is `NUMBER THREAD OBJECT METHOD NAME ARGUMENT...`. Its reply is `NUMBER ok VALUE` or
`NUMBER error CLASS: MESSAGE`. Requests for one thread run one after the other on that thread.
"""

import queue
import sys
import threading

OUTPUT = threading.Lock()


def reply(line):
    with OUTPUT:
        print(line.replace("\n", " "), flush=True)


def work(locks, requests):
    while True:
        number, *request = requests.get()
        try:
            reply(f"{number} ok {str(locks.perform(*request)).lower()}")
        except Exception as error:  # The test must learn of any error.
            reply(f"{number} error {type(error).__name__}: {error}")


def serve(locks_of):
    """Serves requests until the input ends. `locks_of(thread)` makes the object that performs those of one thread."""
    requests = {}
    reply("ready")
    for line in sys.stdin:
        number, thread, kind, method, name, *arguments = line.split()
        if thread not in requests:
            requests[thread] = queue.SimpleQueue()
            threading.Thread(target=work, args=(locks_of(thread), requests[thread]), daemon=True).start()
        requests[thread].put((number, kind, method, name, arguments))
