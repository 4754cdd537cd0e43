# Completion of dfs for fish.
complete --command dfs --no-files --keep-order \
    --arguments '(command dfs candidates fish -- (commandline --current-process --cut-at-cursor | string collect) 2>/dev/null)'
