#!/usr/bin/env bash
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

# luciactl has no library, and a cargo that fails for that reason would count as a caught mutant.
if [[ $1 = controller/ctl/* ]]; then tests=--tests; else tests=--lib; fi
nice "$tools/cargo-mutants" mutants --no-times --output "$target" "${@/#/--file=}" -- $tests
