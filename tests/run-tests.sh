#!/usr/bin/env bash
# Usage: run-tests.sh quick|test|soak [FILTER]. Runs the tests whose name contains FILTER, and ends with one line that
# counts them all. .config/nextest.toml says which tests run together.
# A test that cannot run on this machine leaves a note in target/test-skips and is counted as skipped;
# under CI=true a skipped test is a failure.
set -euo pipefail
cd "$(dirname "$0")/.."

mode=${1:-test}
filter=${2:-}
cargo=qualification/cargo.sh
notes=target/test-skips
log=target/$mode.log
# Always the whole workspace: with fewer packages, dependencies get other features and are compiled again.
targets=(--workspace)
profile=default
case $mode in
  quick) targets+=(--lib --bins --test tidy) ;;
  test) ;;
  soak) export LUCIA_SOAK=1 && profile=soak ;;
  *) echo 'usage: run-tests.sh quick|test|soak [FILTER]' >&2 && exit 64 ;;
esac

# This also builds the programs that the tests start.
if ! $cargo test "${targets[@]}" --no-run 2>&1 | sed -u '/^ *Executable /d'; then
  echo '0 passed, 1 failed'
  exit 1
fi
rm -f "$log" # after sudo, it belongs to root
if [ "$mode" != quick ]; then
  rm -rf "$notes"
  mkdir -p "$notes"
  qualification/before.sh || true # if it cannot be built, its test is counted as skipped
fi

# Tests make many small files, and their crashes are simulated, so they gain nothing from a disk. Use memory if there is room.
if [ -z "${TMPDIR:-}" ] && [ -w /dev/shm ] && ! findmnt -no OPTIONS /dev/shm | grep -q noexec &&
  [ "$(df --output=avail -k /dev/shm | tail -n 1)" -gt 4000000 ]; then
  export TMPDIR=/dev/shm
fi
# A container's power cut loses no cached write either, and one node's sync can stall all others. `make soak` still syncs.
[ "$mode" != test ] || export LUCIA_VOLATILE_NODES=1

free_gib=$(($(df --output=avail -k target/ | tail -n 1) / 1048576))
status=0
# tee outlives Ctrl-C, so that nextest can stop the tests and name them.
run() { $cargo "$@" --color never ${filter:+"$filter"} 2>&1 </dev/null | tee -ia "$log" || status=$?; }
if [ "$mode" = quick ] && ! [ -x target/tools/bin/cargo-nextest ]; then
  run test "${targets[@]}" --no-fail-fast --quiet
else
  run nextest run "${targets[@]}" --profile $profile --test-threads $((6 + 2 * $(nproc))) --cargo-quiet --no-tests pass --status-level pass
fi
# nextest cannot run doc tests. A filtered run leaves them out.
if [ "$mode" != quick ] && [ -z "$filter" ]; then
  run test --workspace --doc --no-fail-fast --quiet
fi

# nextest: "Summary [ 1.2s] 14 tests run: 12 passed (1 slow), 1 failed, 1 timed out, 3 skipped"
# cargo test, once for each binary: "test result: ok. 12 passed; 0 failed; 0 ignored; ..."
# nextest indents what a test prints, which includes such a line too.
count() {
  awk -v words="^($1)" '/^test result:/ || /^ +Summary \[/ {for (i = 2; i <= NF; i++) if ($i ~ words) n += $(i - 1)} END {print n + 0}' "$log"
}
passed=$(count passed)
failed=$(count 'failed|timed|exec')
skip_notes=
[ "$mode" = quick ] || skip_notes=$(find "$notes" -type f -exec sed 's/^/skipped: /' {} +)
skipped=0
[ "$mode" = quick ] || skipped=$(find "$notes" -type f | wc -l)
passed=$((passed > skipped ? passed - skipped : 0))
# nextest's "skipped" are the tests with #[ignore], and those that a filter leaves out.
# Those that .config/nextest.toml leaves to `make soak` are neither passed nor skipped.
soak_only=$(sed -nE 's/^ +Starting .*[ (]([0-9]+) tests? (skipped )?via profile\.default\.default-filter.*/\1/p' "$log")
[ -n "$filter" ] || skipped=$((skipped + $(count 'ignored|skipped') - ${soak_only:-0}))

slowest=$(sed -nE 's/^ +(PASS|LEAK) \[ *([0-9]+)\.([0-9])[0-9]*s\] (\([^)]*\) )?/\2.\3 s  /p' "$log" | sort -rn | sed -n '1,10s/^/  /p')
[ -z "$slowest" ] || printf '\nThe slowest tests:\n%s\n' "$slowest"

# Repeat the failures at the end, because CI systems often truncate long logs.
awk '/^ +Summary \[/ {summary = 1}
  /^ +(FAIL|TIMEOUT|SIG[A-Z]+|ABORT)[A-Z +]* \[/ {if (summary) names = names "\n" $0; else n = 1}
  /^---- .* stdout ----$/ || /^ *seed: / {n = 1}
  / panicked at / {n = 8}
  /^ +(PASS|LEAK|SLOW) \[/ || summary && /^ +Summary/ {n = 0}
  n > 0 && lines++ < 200 {print substr($0, 1, 2000); n--}
  END {print names}' "$log"

if [ "$status$passed$failed$skipped" = 0000 ]; then
  echo "no test has '$filter' in its name" >&2
  status=1
fi
# A run that died has no result line of its own.
if [ "$status" != 0 ] && [ "$failed" = 0 ]; then
  failed=1
fi
if [ "$failed" != 0 ] && [ "$mode" != quick ] && [ "$free_gib" -lt 8 ]; then
  echo "the disk had only $free_gib GiB free, which container nodes may have filled; make room for 8 GiB"
fi
[ -z "$soak_only" ] || echo "not run: $soak_only that only make soak runs"
[ -z "$skip_notes" ] || echo "$skip_notes"
if [ "$skipped" = 0 ]; then
  echo "$passed passed, $failed failed"
else
  echo "$passed passed, $failed failed, $skipped skipped"
fi
[ "$failed" = 0 ] || exit 1
if [ "$skipped" != 0 ] && [ "${CI:-}" = true ]; then
  echo 'under CI=true a skipped test is a failure' >&2
  exit 1
fi
