# shellcheck shell=bash
# Bash completion for the Lucia Nodes daemons. It reads their help, so it adds nothing to the programs.
_lucia_daemon() {
  local command=("$1") word help commands
  # Only known subcommands are passed on, so completing never runs what was typed.
  for word in "${COMP_WORDS[@]:1:COMP_CWORD-1}" ''; do
    [ "$word" != -- ] || return 0
    help=$("${command[@]}" -h 2>/dev/null)
    commands=$(sed -nE '/^Options:/q; /^Usage:/,$s/^  ([a-z][a-z-]*).*/\1/p' <<<"$help")
    if [ -n "$word" ] && grep -qxF -e "$word" <<<"$commands"; then command+=("$word"); fi
  done
  [[ $2 != -* ]] || commands=$(sed -nE 's/^  (-.,|   ) (--[a-z0-9-]+).*/\2/p' <<<"$help")
  mapfile -t COMPREPLY < <(compgen -W "$commands" -- "$2")
}
complete -o default -F _lucia_daemon lucia-node-agent lucia-controller lucia-enrollment-worker lucia-connector lucia-node-contact lucia-node-provision
