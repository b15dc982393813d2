#!/usr/bin/env bash
# make invert [FILTER=text]: disables each check of tests/inversions.txt in turn, and expects its test to fail.
# A copy of the tree gets a switch at the top of each function, so that one build serves all rows (mutant schemata).
set -euo pipefail
cd "$(dirname "$0")/.."

filter=${1:-}
copy=$PWD/target/invert
# Files, not a variable, because tests start some programs with an empty environment.
switches=$copy/target/switches
log=$PWD/target/invert.log

rows() { grep -vE '^(#|$)' tests/inversions.txt; }
switch_of() { printf '%s/%s' "$switches" "${1//\//-}-$2"; }

# add_switch FILE FUNCTION VALUE prints the file with that function's switch.
add_switch() {
  awk -v wanted="$2" -v statement="if ::std::path::Path::new(\"$(switch_of "$1" "$2")\").exists() { return $3; }" '
    /^impl/ { type = $0; sub(/^impl(<[^ ]*>|<[^>]*>)? (.* for )?/, "", type); sub(/[^A-Za-z0-9].*/, "::", type) }
    /^}/ { type = "" }
    match($0, /fn [a-z0-9_]+/) && (type != "" || !/^ /) && type substr($0, RSTART + 3, RLENGTH - 3) == wanted { is_open = 1; sub(/const fn/, "fn") }
    is_open && /\{$/ { $0 = $0 statement; is_open = 0; found++ }
    { print }
    END { exit found != 1 }' "$staged/$1"
}

staged=$(mktemp -d)
trap 'rm -rf "$staged" "$switches"' EXIT
git ls-files -z --cached --others --exclude-standard | xargs -0 cp -P --parents -t "$staged"
while read -r file function value _; do
  text=$(add_switch "$file" "$function" "$value") ||
    { echo "tests/inversions.txt: $file must have exactly one function $function; correct the row" >&2 && exit 65; }
  printf '%s\n' "$text" >"$staged/$file"
done < <(rows)
rm -rf "$switches"
mkdir -p "$switches"
# Unchanged files keep their times, so that cargo does not build them again.
rsync --recursive --links --executability --checksum --delete --exclude /target "$staged/" "$copy/"
ln -sfn -t "$copy/target" "$PWD"/target/{tools,peers,ntfy}
cd "$copy"
# The programs with switches must never replace the real ones.
export CARGO_TARGET_DIR=$copy/target CARGO_BUILD_BUILD_DIR=$copy/target CARGO_INCREMENTAL=0

# run_tests 'NAME|NAME' exits with 1 if a test fails, and with 2 if none could run.
run_tests() { tests/run-tests.sh all "(^|::)($1)\$" >>"$log" 2>&1; }

chosen=$(rows | grep -F -- "$filter") || { echo "no row of tests/inversions.txt contains '$filter'" >&2 && exit 64; }
: >"$log"
echo 'Running the tests with every check in place'
run_tests "$(awk '{print $4}' <<<"$chosen" | paste -sd '|')" || { echo "they must pass first; see $log" >&2 && exit 1; }

caught=0
survived=0
while read -r file function _ test; do
  touch "$(switch_of "$file" "$function")"
  status=0
  run_tests "$test" || status=$?
  rm "$switches"/*
  case $status in
    1) caught=$((caught + 1)) && echo "caught   $function" ;;
    0) survived=$((survived + 1)) && echo "SURVIVED $function in $file: $test passes without it" ;;
    *) echo "cannot run $test; see $log" >&2 && exit 1 ;;
  esac
done <<<"$chosen"
echo "inverted: $caught caught, $survived survived"
[ "$survived" = 0 ]
