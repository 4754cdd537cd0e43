# Each machine of two-servers.md loses its power, and then its link, beside synced writes.
# shellcheck shell=bash disable=SC2016,SC2154
pair alpha beta gamma delta
says 'both minions are alive' on gamma 'dfs status'
fails on gamma 'systemctl is-active dfs-minion'
write='for n in $(seq 99999); do [ ! -e stop ] || exit 0; file=/mnt/dfs/$RANDOM$RANDOM$n
    head -c $((RANDOM * 8)) /dev/urandom > draft; cp draft $file; sync $file /mnt/dfs; echo "$(md5sum < draft | cut -c -32)  $file"; sleep 0.05; done'
more() { await exceeds $(($(wc -l < acknowledged) + 10)) grep -c . acknowledged; }
touch acknowledged
for mishap in unplug cut; do
    for victim in alpha beta gamma; do
        other=alpha
        [ $victim != alpha ] || other=beta
        on alpha "dfs master lead $victim"
        writers=()
        for name in alpha beta; do on $name "rm -f stop; $write" >> acknowledged 2> "$name.errors" & writers+=($!); done
        more
        began=$SECONDS
        if [ $mishap = unplug ]; then unplug $victim; else link $victim down; fi
        more
        echo "$mishap $victim: ten more files after $((SECONDS - began)) s"
        [ $victim = gamma ] || await says 'new data has one copy' on $other 'dfs status'
        more
        if [ $mishap = unplug ]; then boot $victim; else link $victim up; fi
        for name in alpha beta; do on $name 'touch stop'; done
        wait "${writers[@]}" || true
        [ ! -s $other.errors ]
        healthy
        await on beta 'ls /mnt/dfs'; await on alpha 'ls /mnt/dfs'
        on $other 'md5sum --check --quiet' < acknowledged
    done
done
on alpha 'dfs check'
says 'dfs policy set' on alpha 'dfs init --copies 3'
follow guides/two-servers.md 4 6
says '"copies_min": 2' on alpha 'dfs policy show --json /mnt/dfs'
healthy
says 'all 3 minions are alive' on alpha 'dfs status'
on delta 'md5sum --check --quiet' < acknowledged
