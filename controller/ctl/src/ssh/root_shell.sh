# shellcheck shell=sh
# The far end of a RootShell. It becomes root, and then runs one command for each request on its input.
#   request: "SIZE COMMAND", a line break, and SIZE bytes, which the command finds in the file $INPUT
#   reply:   "STATUS SIZE SIZE", a line break, and the end of the command's output and of its errors

# shellcheck disable=SC2016 # root's shell expands it
serve='
cd / && umask 022 && dir=$(mktemp -d) || exit
trap "rm -rf \"\$dir\"" EXIT
trap exit HUP PIPE TERM
export INPUT="$dir/input.deb" LC_ALL=C.UTF-8
echo lucia-ready
while read -r size command; do
  head -c "$size" >"$INPUT" && head -c 524288 /dev/zero >"$dir/1" || { echo "the disk with ${dir%/*} is full" >&2 && exit; }
  [ "$(wc -c <"$INPUT")" = "$size" ] || exit
  timeout 900 sh -c "$command" </dev/null >"$dir/1" 2>"$dir/2"
  status=$?
  tail -c 262144 "$dir/1" >"$dir/output" && tail -c 262144 "$dir/2" >"$dir/errors" || exit
  echo "$status $(wc -c <"$dir/output") $(wc -c <"$dir/errors")"
  cat "$dir/output" "$dir/errors"
done'

# A login script may have left a line unfinished.
echo
[ "$(id -u)" != 0 ] || exec sh -c "$serve"
command -v sudo >/dev/null || { echo lucia-no-sudo && exit; }
! sudo -n sh -c true 2>/dev/null </dev/null || exec sudo -n sh -c "$serve"
echo lucia-password
IFS= read -r password || exit
# It is tried first, or sudo would take the requests for further attempts. printf is part of the shell, and has no arguments to read.
printf '%s\n' "$password" | sudo -k -S -p '' sh -c true || { echo lucia-sudo-refused && exit; }
{ printf '%s\n' "$password" && exec cat; } | sudo -k -S -p '' sh -c "$serve"
