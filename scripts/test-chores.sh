# shellcheck shell=bash
# Part of scripts/test: runs lint and builds in the processor time that the tests leave.

# `start_chores LINE...` runs these command lines in turn, in the background, and stops at the first failure.
start_chores() {
    chores_log=$(mktemp)
    # The kernel may share the processors equally among sessions, and many daemons of the tests have their own.
    # `nice` acts only within one, so the chores get a session with the lowest weight.
    # shellcheck disable=SC2016 # The inner shell expands these.
    setsid nice -n 19 chrt --idle 0 sh -ec '{ echo 19 > /proc/self/autogroup; } 2> /dev/null || true
        for line; do $line; done' - "$@" < /dev/null > "$chores_log" 2>&1 &
    chores_pid=$!
    # Ctrl-C does not reach another session.
    trap 'kill -- "-$chores_pid" 2> /dev/null; rm -f "$chores_log"' EXIT
}

# Waits for the chores and prints their output. A failure sets `status`.
finish_chores() {
    # shellcheck disable=SC2034 # scripts/test reads it.
    wait "$chores_pid" || status=$?
    cat "$chores_log"
    rm "$chores_log"
    trap - EXIT
}
