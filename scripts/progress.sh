# shellcheck shell=bash
# Part of the scripts that build: reports the elapsed time, because one crate can compile for minutes.

# `with_progress WHAT COMMAND...` runs COMMAND, and prints a line about WHAT every 20 s until it ends.
with_progress() {
    local what=$1 erase="" ticks
    # This erases cargo's progress bar.
    [ ! -t 2 ] || erase=$'\r\e[K'
    # The loop ends when the pipe closes, so it outlives no script, even a killed one.
    exec {ticks}> >(
        while read -r -t 20; [ $? -gt 128 ]; do
            printf '%s%12s %s for %d min %02d s\n' "$erase" Still "$what" $((SECONDS / 60)) $((SECONDS % 60)) >&2
        done
    )
    "${@:2}" {ticks}>&-
    exec {ticks}>&-
}
