# Runs one of four long suites each night, in turns. tests/README.md describes them, and how to repeat a failure.
name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
    inputs:
      suite:
        description: The suite to run
        type: choice
        options: [seeds, checker, torture, fuzzing]

permissions:
  contents: read

jobs:
  choose:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      parts: ${{ steps.turn.outputs.parts }}
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      # Each group of torture gets a job, so that none meets the time limit. Two groups have their own nights.
      - id: turn
        env:
          SUITE: ${{ inputs.suite }}
        run: |
          suites=(seeds checker torture fuzzing)
          parts=${SUITE:-${suites[$(date +%s) / 86400 % 4]}}
          [ "$parts" != torture ] || parts=$(scripts/torture --list | grep -vxE 'simulation|checker')
          echo "parts=$(jq -cnR '[inputs]' <<< "$parts")" >> "$GITHUB_OUTPUT"

  test:
    needs: choose
    strategy:
      fail-fast: false
      max-parallel: 4
      matrix:
        part: ${{ fromJSON(needs.choose.outputs.parts) }}
    runs-on: ubuntu-24.04
    timeout-minutes: 350
    env:
      PART: ${{ matrix.part }}
      BUILD: ${{ contains(fromJSON('["fuzzing", "checker", "rehearsal", "masters"]'), matrix.part) && matrix.part || 'tests' }}
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
          # The tests of rolling upgrades build earlier commits.
          fetch-depth: 0
      - name: Update Rust
        id: rust
        run: |
          rustup toolchain install stable --profile minimal --no-self-update
          echo "version=$(rustc --version | cut -d ' ' -f 2)" >> "$GITHUB_OUTPUT"
      # scripts/torture fetches restic and an S3 service with it.
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - name: Cache the dependencies and tools
        uses: actions/cache@v5
        with:
          path: |
            ~/.cargo/registry
            ~/.cache/dfs-tools
            target/release
            fuzz/target
          key: nightly-${{ env.BUILD }}-${{ steps.rust.outputs.version }}-${{ hashFiles('Cargo.lock', 'fuzz/Cargo.lock') }}
      - name: Continue the last corpus
        if: matrix.part == 'fuzzing'
        uses: actions/cache@v5
        with:
          path: fuzz/corpus
          key: corpus-${{ github.run_id }}
          restore-keys: corpus-
      - name: Test
        timeout-minutes: 330
        run: |
          tools=$HOME/.cache/dfs-tools
          mkdir -p "$tools"
          as_root() {
            sudo env "PATH=$PATH" "CARGO_HOME=$HOME/.cargo" "RUSTUP_HOME=$HOME/.rustup" "XDG_CACHE_HOME=$HOME/.cache" DFS_CI=1 "$@"
          }
          as_root bash -ec '. scripts/test-needs.sh; install_databases'
          seed=$((GITHUB_RUN_NUMBER * 100000))
          case $PART in
            seeds) as_root DFS_SEED=$seed DFS_SEEDS=200 scripts/torture simulation ;;
            checker)
              scripts/build
              as_root tests/checker/check.py --minutes 120 --seed $seed
              ;;
            fuzzing)
              cargo install --locked --root "$tools/fuzz" cargo-fuzz
              PATH=$tools/fuzz/bin:$PATH scripts/fuzz all 300
              ;;
            masters) as_root scripts/integration-tools; as_root scripts/torture masters ;;
            *) as_root scripts/torture "$PART" ;;
          esac
      - name: Return root's files to the user that saves them
        if: always()
        run: sudo chown -R "$USER" . ~/.cargo ~/.cache
      - uses: actions/upload-artifact@v7
        if: failure()
        with:
          name: ${{ matrix.part }}
          path: |
            target/torture
            fuzz/artifacts
          if-no-files-found: ignore
