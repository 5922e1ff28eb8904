"""A fence agent that switches a daemon off by killing its process."""

AGENT = """#!/bin/sh
# A fence agent for processes: plug=PIDFILE.
while IFS='=' read -r name value; do
    case $name in
        action) action=$value ;;
        plug) pid=$(cat "$value") || exit 1 ;;
    esac
done
if [ "$action" = off ] || [ -e "$0.log" ]; then echo "$action $pid" >>"$0.log"; fi
[ -e "$0.broken" ] && { echo "no route to the power switch" >&2; exit 1; }
state=$(sed 's/.*) //; s/ .*//' "/proc/$pid/stat" 2>/dev/null)
case $action in
    off)
        while [ -e "$0.slow" ]; do sleep 0.1; done
        kill -KILL "$pid"
        [ ! -e "$0.late" ] || sleep 2 ;;
    on) ;;  # A process that has been stopped dies of the power-off anyway.
    status) case $state in ''|Z) exit 2 ;; esac ;;
    *) exit 1 ;;
esac
"""
