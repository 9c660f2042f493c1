#!/bin/sh
# Stands for one step of a script, under that step's name. It lasts until the test writes its exit code, even after
# SIGTERM, as a migration with a statement in flight does. If it succeeds, it runs its arguments.
name=${0##*/}
trap ': >"$name.stopping"' TERM
: >"$name.started"

until [ -s "$name.code" ]; do
    # The test has ended, and has removed the folder.
    [ -e "$name" ] || exit
    sleep 0.02
done

[ ! -e "$name.stopping" ] || exit 143
read -r code <"$name.code"
[ "$code" = 0 ] || exit "$code"
exec "$@"
