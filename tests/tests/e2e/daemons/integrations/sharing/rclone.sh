# The behaviour that S3 and WebDAV have in common. A scenario defines `put FILE NAME`, `get NAME`
# and `list` for one directory of the share.
recipe 'Preparing S3 and WebDAV' 1
team 'recipe "Preparing S3 and WebDAV" 2' 2> /dev/null
prints $'600\n600' stat -c %a password gateway.key

# check_served_folder FOLDER prints|soon: takes the directory's path on the other mount.
check_served_folder() {
    cmp report.txt "$1/report.txt"
    prints 'team 644' stat -c '%U %a' "$1/report.txt"
    check_changes "$2" "$1"
    echo 'newer figures' > "$1/report.txt"

    put report.txt REPORT.TXT
    put report.txt 'a:b?'
    prints $'newer figures\nfigures\nfigures' cat "$1"/{report.txt,REPORT.TXT,'a:b?'}

    hold lock lockf "$1/report.txt"
    hold lock flock "$1/report.txt"
    # An upload replaces the file, so a hard link retains the old content.
    ln "$1/report.txt" "$1/second"
    put report.txt report.txt
    prints $'figures\nnewer figures' cat "$1"/{report.txt,second}

    team 'mkdir elsewhere; echo outside | tee target > elsewhere/target'
    ln -s ~team/target "$1/symbolic"
    ln -s ~team/elsewhere "$1/symbolic-folder"
    install -m 600 report.txt "$1/private"
    soon '*private*' list
    prints '!(*symbolic*)' list
    prints '!(*outside*)' get symbolic
    prints '!(*outside*)' get symbolic-folder/target
    prints '!(*figures*)' get private
    put report.txt symbolic &> /dev/null || true
    prints '*@(InternalError|error: 40?)*' put report.txt symbolic-folder/target
    prints $'outside\noutside' cat target elsewhere/target

    # In a folder like the recipe's share, an upload replaces no file of another user.
    chown --reference $other "$1"
    chmod --reference $other "$1"
    put report.txt private &> /dev/null || true
    prints 'root 600' stat -c '%U %a' "$1/private"
}

# check_interruption FOLDER COMMAND...: kills a client that slowly uploads the file `large` as `replaced`.
check_interruption() {
    local client
    head -c 12M /dev/urandom > large
    team "echo old > '$1/replaced'"
    soon old get replaced
    "${@:2}" &> /dev/null &
    client=$!
    within 60 matches '?*' find "$1" -maxdepth 1 -size +200k
    prints old cat "$1/replaced"
    kill -KILL $client
    wait $client 2> /dev/null || true
    within 30 matches '' find "$1" -maxdepth 1 -size +200k
    prints old cat "$1/replaced"
    prints old get replaced
}
