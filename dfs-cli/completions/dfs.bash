# Completion of dfs for bash. dfs quotes the candidates itself, because with `-o filenames` bash
# would stat them, and block on a stalled mount.
_dfs() {
    mapfile -t COMPREPLY < <(command dfs candidates bash -- "${COMP_LINE:0:COMP_POINT}" "$2" 2>/dev/null)
    if [[ ${#COMPREPLY[@]} -gt 1 && ${COMP_TYPE-} == 63 ]]; then
        # bash only lists the candidates, so their directory can be omitted.
        COMPREPLY=("${COMPREPLY[@]#"${2%/*}/"}")
    elif [[ ${COMPREPLY-} == *[/=] ]]; then
        compopt -o nospace 2>/dev/null
    fi
    return 0
}
complete -F _dfs dfs
