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
if runs_systemd; then systemctl stop 'lucia-node-contact-*'; fi
for timer in lucia-{node-provision,backup,ca-renew}.timer; do
  if runs_systemd && [ -e "$top/lib/systemd/system/$timer" ]; then
    systemctl disable --now "$timer"
    systemctl stop "${timer%.timer}.service"
  fi
done
for package in lucia-agent-watch lucia-relay "${daemons[@]}"; do
  if runs_systemd && [ -e "$top/lib/systemd/system/$package.service" ]; then systemctl disable --now "$package"; fi
done
if [ -d "$top/lib/lucia/package" ]; then
  [ -n "$dest" ] || /usr/lib/lucia/agent/lucia-node-agent withdraw-access || "$top/lib/lucia/package/lucia-node-agent" withdraw-access
  rm -rf "$dest/usr/lib/lucia" "$top/lib/lucia"
fi
for package in "${daemons[@]}" luciactl; do
  rm -f "$top/bin/$package" "$top"/lib/systemd/{system,user}/"$package.service" "$top"/lib/{sysusers,tmpfiles}.d/"$package.conf" \
    "$top"/share/man/man[18]/"$package"{,-*}.[18] "$top/share/bash-completion/completions/$package"
  rm -rf "$top/share/doc/$package"
done
rm -f "$top"/lib/systemd/system/lucia-{agent-watch,relay}.service "$top"/share/man/man5/{agent,agent-policy,connector,controller,luciactl,provision,worker}.toml.5 \
  "$top"/share/{zsh/vendor-completions/_luciactl,fish/vendor_completions.d/luciactl.fish}
rm -f "$top"/lib/systemd/system/lucia-{node-contact-*,node-provision.timer,provisioning-helper*,backup.*,ca-renew.*} "$dest/etc/issue.d/lucia-node-contact.issue"
rm -rf "$top/share/lucia"
if runs_systemd; then
  systemctl reset-failed 'lucia-*'
  systemctl daemon-reload
fi
echo 'uninstall: done. Settings (/etc/lucia), keys and state (/var/lib/lucia) and users were kept.'
