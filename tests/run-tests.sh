#!/usr/bin/env bash
# Usage: run-tests.sh test|system|all|soak|opt_in [PATTERN]. Runs the tier's tests whose name matches PATTERN, and ends with
# `N passed, N failed`. It exits with 1 if a test failed, and with 2 if none could run.
#
# Each test gets a process of its own, since many set a umask or a limit, or hold a lock that a neighbor's fork would
# inherit. The modules in a test's path decide where it runs:
#   system     in `make test-system`, and not in `make test`
#   alone      with no other test beside it
#   soak_only  only in `make soak`
#   opt_in     only in the command that provides its input, such as `make interop`
set -euo pipefail
cd "$(dirname "$0")/.."

tier=${1:-}
pattern=${2:-}
cargo=qualification/cargo.sh
# One build for each, because beside --tests cargo ignores a test that is named.
targets=(--tests)
# Tests also wait, so more run at once than there are cores; the most where none boots a machine or a browser.
# More than this gains nothing on a slow machine, and brings each test closer to its time limits.
at_once=$(($(nproc) + 3))
case $tier in
  test) wanted=. unwanted='system|soak_only|opt_in' limit=10m at_once=$(($(nproc) + 8)) ;;
  system)
    wanted='[\t:]system::' unwanted='soak_only|opt_in' limit=20m
    # A container's power cut loses no cached write, and one node's sync can stall all others.
    export LUCIA_VOLATILE_NODES=1
    ;;
  all) wanted=. unwanted='soak_only|opt_in' limit=20m ;;
  soak)
    wanted=. unwanted=opt_in limit=3h targets+=(--test=bench)
    export LUCIA_SOAK=1
    ;;
  opt_in) wanted='[\t:]opt_in::' unwanted=soak_only limit=3h at_once=1 ;;
  *) echo 'usage: run-tests.sh test|system|all|soak|opt_in [PATTERN]' >&2 && exit 64 ;;
esac

# Tests make many small files, and their crashes are simulated, so they gain nothing from a disk. Use memory if there is room.
if [ -z "${TMPDIR:-}" ] && [ -w /dev/shm ] && ! findmnt -no OPTIONS /dev/shm | grep -q noexec &&
  [ "$(df --output=avail -k /dev/shm | tail -n 1)" -gt 4000000 ]; then
  export TMPDIR=/dev/shm
fi
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
mkdir -p target
log=$PWD/target/$tier.log

# This also builds the programs that the tests start. With fewer packages, dependencies get other features and are compiled again.
for target in "${targets[@]}"; do
  $cargo test --workspace "$target" --no-run --message-format json-render-diagnostics || exit 2
done >"$work/built"
if [ "$tier" = test ]; then
  # A test that needs one of these must fail on every machine, and not only on a fresh one.
  mkdir "$work/bin"
  for tool in age age-keygen curl docker gpg ip jq openssl python3 ssh ssh-add ssh-agent ssh-keygen strace systemd-analyze; do
    printf '#!/bin/sh\necho "%s is only for tests in a module named system" >&2\nexit 127\n' $tool | install /dev/stdin "$work/bin/$tool"
  done
  PATH=$work/bin:$PATH
elif [ "$tier" != all ]; then
  "${CARGO_TARGET_DIR:-target}/debug/lucia-qualification" node-possible >/dev/null || exit 2
  trap 'rm -rf "$work" target/test-fleets' EXIT
fi

# One line for each test: its crate's directory, its binary and its name. Tests on machines are the longest, so they go first.
sed -nE 's|.*"manifest_path":"([^"]*)/Cargo.toml".*"test":true\},"features".*"executable":"([^"]*)".*|\1\t\2|p' "$work/built" |
  awk -F '\t' '{print ($1 ~ /\/qualification$/ ? 0 : $2 ~ /\/it-[^\/]*$/ ? 1 : 2) "\t" $0}' | sort -t $'\t' -k1,1n -k2r | cut -f 2- |
  while IFS=$'\t' read -r crate binary; do
    "$binary" --list --format terse | awk -v from="$crate\t$binary" '{sub(/: test$/, ""); print from "\t" $0}'
  done |
  awk -F '\t' -v wanted="$wanted" -v unwanted="[\t:]($unwanted)::" -v pattern="$pattern" \
    '$0 ~ wanted && $0 !~ unwanted && $3 ~ pattern' >"$work/tests"
[ -s "$work/tests" ] || { echo "no test of this tier matches '$pattern'" >&2 && exit 2; }

# run_one CRATE BINARY NAME. A test has passed only if it says that it ran.
# shellcheck disable=SC2317,SC2329 # xargs runs it
run_one() {
  local start=${EPOCHREALTIME//[.,]/} output=$work/$BASHPID.out verdict=FAIL line tenths
  cd "$1" || return 255
  if CARGO_MANIFEST_DIR=$1 timeout --foreground --verbose --kill-after 10 "$limit" "$2" --exact --include-ignored --nocapture "$3" \
    </dev/null >"$output" 2>&1 && [[ $(<"$output") == *'test result: ok. 1 passed;'* ]]; then
    verdict=PASS
  fi
  tenths=$(((${EPOCHREALTIME//[.,]/} - start) / 100000))
  printf -v line '%s %4d.%d s  %s %s' $verdict $((tenths / 10)) $((tenths % 10)) "${1#"$root/"}" "$3"
  echo "$line" >>"$work/results"
  printf '%s\n%s\n\n' "$line" "$(<"$output")" >>"$log"
  if [ $verdict = FAIL ]; then printf '\n%s\n%s\n' "$line" "$(tail -n 60 "$output" | cut -c 1-2000)" >>"$work/failures"; fi
  if [ $verdict = FAIL ] || [ "$tenths" -ge 50 ]; then echo "$line"; fi
}
export -f run_one
export work log limit root=$PWD
run_each() { tr '\t' '\n' | $cargo exec xargs --no-run-if-empty -d '\n' -n 3 -P "$1" bash -c 'run_one "$@"' run_one; }

rm -f "$log" # after sudo, it belongs to root
total=$(wc -l <"$work/tests")
echo "Running $total tests. Those that fail or take 5 s are listed here, and all output is in ${log#"$PWD/"}."
awk '/[\t:]alone::/' "$work/tests" | run_each 1
awk '!/[\t:]alone::/' "$work/tests" | run_each "$at_once"

passed=$(grep -c ^PASS "$work/results" || true)
if [ "$passed" != "$total" ]; then
  # At the end, because CI systems often cut long logs.
  cat "$work/failures"
  printf '\nFailed:\n%s\n' "$(grep ^FAIL "$work/results")"
  [ "$tier" = test ] || [ "$(df --output=avail -k target/ | tail -n 1)" -gt 8000000 ] ||
    echo 'The disk has under 8 GB free, which container nodes may have filled.'
fi
echo "$passed passed, $((total - passed)) failed"
[ "$passed" = "$total" ]
