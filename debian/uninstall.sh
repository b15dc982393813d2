#!/usr/bin/env bash
# make uninstall: undoes `make install`, as `apt remove` does for packages. Settings, state and users are kept.
# Usage: debian/uninstall.sh DESTDIR PREFIX
set -euo pipefail
dest=$1 top=$1${2%/}
daemons=(lucia-node-agent lucia-controller lucia-enrollment-worker lucia-connector lucia-node-contact lucia-node-provision)
runs_systemd() { [ -z "$dest" ] && [ -d /run/systemd/system ]; }

for package in "${daemons[@]}" luciactl; do
  if [ -z "$dest" ] && dpkg-query -S "/usr/bin/$package" >/dev/null 2>&1; then
    echo "uninstall: $package is installed as a package. Run 'apt remove $package' first." >&2
    exit 1
  fi
done
if runs_systemd; then
  # systemctl does not take the name of a template.
  mapfile -t units < <(find "$top/lib/systemd/system" -maxdepth 1 -name 'lucia-*' ! -name '*@.*' -printf '%f\n' 2>/dev/null)
  if [ ${#units[@]} -gt 0 ]; then systemctl --quiet disable --now "${units[@]}"; fi
fi
if [ -d "$top/lib/lucia/package" ]; then
  [ -n "$dest" ] || /usr/lib/lucia/agent/lucia-node-agent withdraw-access || "$top/lib/lucia/package/lucia-node-agent" withdraw-access
  rm -rf "$dest/usr/lib/lucia" "$top/lib/lucia"
fi
for package in "${daemons[@]}" luciactl; do
  rm -f "$top/bin/$package" "$top"/share/man/man[18]/"$package"{,-*}.[18] "$top/share/bash-completion/completions/$package"
  rm -rf "$top/share/doc/$package"
done
rm -f "$top"/share/man/man5/{agent,agent-policy,connector,controller,luciactl,provision,worker}.toml.5 \
  "$top"/share/{zsh/vendor-completions/_luciactl,fish/vendor_completions.d/luciactl.fish}
rm -f "$top"/lib/{systemd/{system,user},{sysusers,tmpfiles}.d}/lucia-* "$dest/etc/issue.d/lucia-node-contact.issue"
rm -rf "$top/share/lucia"
if runs_systemd; then
  systemctl reset-failed 'lucia-*'
  systemctl daemon-reload
fi
echo 'uninstall: done. Settings (/etc/lucia), keys and state (/var/lib/lucia) and users were kept.'
