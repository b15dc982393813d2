#!/usr/bin/env bash
# make invert: undoes each check of tests/inversions.txt, in a copy of the tree, and expects a test to fail.
# make mutants FILES="proto/src/pki/csr.rs ...": every mutant of these files.
set -euo pipefail
cd "$(dirname "$0")/.."

version=27.1.0
target=${CARGO_TARGET_DIR:-target}
tools=$target/tools/bin
if ! "$tools/cargo-mutants" mutants --version 2>/dev/null | grep -qF " $version"; then
  echo "mutants: building cargo-mutants $version" >&2
  cargo install --quiet --locked --root "$target/tools" "cargo-mutants@$version"
fi

mutants() { nice "$tools/cargo-mutants" mutants --no-times "$@"; }
quoted() { printf '%s' "$1" | sed 's/[][\.*^$+?(){}|]/\\&/g'; }

# luciactl has no library, and a cargo that fails for that reason would count as a caught mutant.
tests_for() { if [[ $1 = controller/ctl/* ]]; then echo --tests; else echo --lib; fi; }

if [ $# -gt 0 ]; then
  mutants --output "$target" "${@/#/--file=}" -- "$(tests_for "$1")"
  exit
fi

total=0
survived=0

# invert TESTS: the rows whose crates are tested with that option.
invert() {
  local named=() chosen=() file function value name found
  while read -r file function value; do
    case $file in '' | '#'*) continue ;; esac
    [ "$(tests_for "$file")" = "$1" ] || continue
    name="^$(quoted "$file"):[0-9:]+ replace $(quoted "$function") (-> .* )?with $(quoted "$value")\$"
    found=$(mutants --list --file "$file" --re "$name" | grep -cE "$name") || true
    if [ "$found" != 1 ]; then
      echo "tests/inversions.txt: $file has $found functions $function that can return $value; correct the row" >&2
      exit 65
    fi
    named+=("$name")
    chosen+=(--file "$file" --re "$name")
  done <tests/inversions.txt

  # cargo-mutants 27 always mutates deleted fields, regardless of --re, and its exit status includes them.
  mutants --output "$target" "${chosen[@]}" -- "$1" || true
  for name in "${named[@]}"; do
    total=$((total + 1))
    if ! cat "$target/mutants.out/caught.txt" "$target/mutants.out/timeout.txt" | grep -qE "$name"; then
      echo "SURVIVED $name"
      survived=$((survived + 1))
    fi
  done
}

invert --lib
invert --tests
echo "inverted: $((total - survived)) caught, $survived survived"
[ "$survived" = 0 ]
