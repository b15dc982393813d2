# shellcheck shell=bash
# Sourced by setup.sh: installs packages without starting their daemons. Debian consults /usr/sbin/policy-rc.d before it
# starts one, so we put a file there that refuses, and remove it when the installation ends for any reason. A file left
# by kill -9 is recognized by its second line and removed by the next run. Any other file there is left alone.

# The second line of our file, which identifies it.
DAEMONS_MARK='# lucia-nodes: make setup installs packages; left behind, the next make setup removes it'

# Removes FILE if it is ours and not in use. The run that created it and that run's children hold its lock, so it stays
# while apt finishes after its caller was killed.
no_leftover() {
  local said_no=$1
  if [ -L "$said_no" ] || ! [ -f "$said_no" ] || [ "$(sed -n 2p "$said_no" 2>/dev/null)" != "$DAEMONS_MARK" ]; then return 0; fi
  if ! [ -w "$(dirname "$said_no")" ]; then
    say "$said_no was left by an interrupted make setup, and prevents new daemons from starting"
    say "fix: run 'sudo make setup'"
    return 0
  fi
  if (flock -n 8) 8<"$said_no"; then
    rm -f "$said_no"
    say "removed $said_no, left by an interrupted make setup"
  else
    say "another make setup, or its apt, is still installing packages and using $said_no"
  fi
}

# without_daemons FILE COMMAND...: runs COMMAND while FILE blocks daemons. Returns its status.
without_daemons() {
  local said_no=$1 status=0
  shift
  if [ -e "$said_no" ] || [ -L "$said_no" ] || ! [ -w "$(dirname "$said_no")" ]; then
    "$@"
    return
  fi
  # A subshell has its own traps and lock. Bash runs a trap only after the foreground program has exited.
  (
    # A name unique to this run, because another run may still be finishing.
    new=$said_no.lucia-$BASHPID
    # shellcheck disable=SC2317,SC2329  # run by the traps
    gone() {
      # Remove only the file that we locked: another run may have put its own there first.
      if [ "$said_no" -ef /proc/self/fd/8 ]; then rm -f "$said_no"; fi
      rm -f "$new"
    }
    # shellcheck disable=SC2317,SC2329
    ended() {
      gone
      # Raise the signal again, so that the caller exits too.
      trap - EXIT "$1"
      kill -s "$1" "$BASHPID"
    }
    for signal in HUP INT TERM; do
      # shellcheck disable=SC2064  # the signal of this turn
      trap "ended $signal" "$signal"
    done
    trap gone EXIT
    # Write and lock it before renaming it. Keep it open read-only: a file that is open for writing cannot be executed.
    # errexit does not apply in here.
    {
      printf '#!/bin/sh\n%s\nexit 101\n' "$DAEMONS_MARK" >"$new" && chmod 755 "$new" &&
        exec 8<"$new" && flock 8 && mv -n "$new" "$said_no"
    } || exit 1
    "$@"
  ) || status=$?
  return $status
}
