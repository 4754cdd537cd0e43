# Prints the ids of the processes that run a daemon of this package, including replaced versions.
# scripts/package copies this function into the maintainer scripts.
processes() { # NAME
    for process in $(find /proc/[0-9]*/exe -maxdepth 0 -lname '/usr/bin/dfs*' -printf '%h\n' 2> /dev/null); do
        # A container has the same paths below another root.
        if [ "$process/root" -ef / ] && head -zn 1 "$process/cmdline" 2> /dev/null | grep -qzE "(^|/)$1\$"; then
            echo "${process#/proc/}"
        fi
    done
}
