#!/bin/sh
# Usage: scenes.sh [NAME]. Lists the demo's scenes, or checks that one exists. It reads their table, so it needs no build.
set -eu
list=$(awk -F '"' '/^ +Scene::new\(/ {printf "make demo SHOW=%-14s%s\n", $2, $4}' "$(dirname "$0")/src/demo/scenes.rs")
case $#:$list in
  0:*) echo "$list" ;;
  *"SHOW=${1:-} "*) ;;
  *) printf 'There is no scene named "%s". Choose one of these:\n%s\n' "$1" "$list" >&2 && exit 64 ;;
esac
