#compdef dfs
# Completion of dfs for zsh. The file works both from $fpath and when sourced after compinit.
_dfs() {
    local line="${words[1,CURRENT-1]} $QIPREFIX$PREFIX"
    local -a found directories others
    found=(${(f)"$(command dfs candidates zsh -- "$line" 2>/dev/null)"})
    directories=(${(M)found:#*/})
    others=(${found:#*/})
    compset -P '*/'
    _describe value others -- directories -S ''
}
if [[ $funcstack[1] == _dfs ]]; then _dfs "$@"; else compdef _dfs dfs; fi
