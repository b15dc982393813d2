#!/usr/bin/env bash
# Gives a fleet some of everything, and archives what its machines stored. make.rs runs this in the release's folder, with
# ADGUARD (a URL) and MACHINES (a directory with a program for each machine, which runs a command there).
# shellcheck disable=SC2016 # The machines' shells expand these.
set -euo pipefail

url=https://controller.example.org:8443

on() { "$MACHINES/$1" env -i PATH=/usr/sbin:/usr/bin HOME=/root DEBIAN_FRONTEND=noninteractive sh -ec "cd; $2"; }
as() { "$MACHINES/laptop" env -i PATH=/usr/bin /usr/sbin/runuser -u "$1" -- sh -ec "cd; $2"; }
install_on() { on "$1" "sh /srv/lucia/add-repository; apt-get install -y $2" >/dev/null; }

eventually() {
  for _ in $(seq 240); do
    "$@" >/dev/null 2>&1 && return
    sleep 0.5
  done
  "$@"
}

alice() { as alice "luciactl --passphrase-file passphrase $1"; }
bob() { as bob "luciactl $1"; }

create_site() {
  install_on site 'lucia-controller lucia-enrollment-worker luciactl'
  on site 'lucia-enrollment-worker setup --name controller.example.org'
  root=$(on site 'openssl x509 -in /etc/lucia/root.pem -outform DER | sha256sum | cut -c-64')
  on site 'lucia-enrollment-worker orchestrator-ca; lucia-enrollment-worker setup --registration'
  on site 'sh /usr/share/lucia/provisioning-token.sh
    openssl rand -hex 32 | install -m 0640 -g lucia-worker /dev/stdin /etc/lucia/choria.seed
    printf "#!/bin/sh\necho {}\n" | install /dev/stdin /etc/lucia/provisioning-helper
    printf "[provisioning]\ndomain = \"example.org\"\ned25519 = true\njwt-signing-key = \"/etc/lucia/choria.seed\"\n" >>/etc/lucia/worker.toml
    systemctl restart lucia-enrollment-worker'
}

# add_person NAME ROLE LOGIN-OPTION
add_person() {
  on laptop "useradd --create-home $1"
  as "$1" 'umask 077; echo correct horse battery >passphrase'
  local application code
  application=$(as "$1" "luciactl --json login $url --name $1 --root-sha256 $root --no-wait $3")
  code=$(grep -oP '"verificationCode": ?"\K[^"]+' <<<"$application")
  eventually on site "lucia-enrollment-worker owner pending | grep $code"
  on site "lucia-enrollment-worker owner approve $code --role $2 --fingerprint $(grep -oP '"fingerprint": ?"\K[^"]+' <<<"$application")"
  eventually as "$1" "luciactl account owners ${3/--no-passphrase/}"
}

add_people() {
  install_on laptop luciactl
  add_person alice owner '--passphrase-file passphrase'
  add_person bob owner --no-passphrase
  add_person carol viewer --no-passphrase
  add_person dave owner --no-passphrase
  on site 'lucia-enrollment-worker owner remove dave --yes'
  on site 'lucia-enrollment-worker owner allow carol restart-service,logs --label role=web --expires 30d
    lucia-enrollment-worker owner create-key ci --allow stack:shop --nodes "web-*" --expires 90d >/dev/null'
}

start_join() {
  install_on "$1" lucia-node-agent
  on "$1" "useradd --create-home admin; echo 2 >/etc/lucia-test-heartbeat
    systemd-run --unit join -p StandardOutput=file:/root/join.log lucia-node-agent join $url --root-sha256 $root --ssh-account admin"
}

wait_until_online() { eventually on site "luciactl nodes | grep '$1 .*Online'"; }

add_nodes() {
  alice 'machines open --minutes 60'
  local name hex
  for name in web-1 web-2 old-1 new-1; do start_join $name; done
  for name in web-1 web-2 old-1; do
    eventually on $name 'grep Fingerprint: join.log'
    hex=$(on $name 'grep -A1 Fingerprint: join.log | sed s/Fingerprint:// | tr -dc 0-9a-f')
    eventually on site "luciactl machines | grep ${hex:0:4}-${hex:4:4}"
    alice "machines approve ${hex:0:4}-${hex:4:4}-${hex:8:4} --fingerprint $hex --hostname $name --yes"
  done
  for name in web-1 web-2 old-1; do wait_until_online $name; done
  # No owner approves this one.
  eventually on site "luciactl --json machines | grep new-1"
  on new-1 'systemctl stop join'
  alice 'machines close'
}

give_orders() {
  alice 'nodes label web-1,web-2 role=web'
  alice 'nodes label web-1 rack=b'
  as alice 'for key in laptop visitor; do ssh-keygen -q -N "" -C $key -t ed25519 -f $key; rm $key; done
    echo "echo 42% full" >disk-usage.sh'
  alice 'orders script save disk-usage disk-usage.sh'
  alice 'exec --label role=web --script disk-usage --yes'
  bob "exec --node web-1 -c 'echo no such luck >&2; exit 3' --yes" || [ $? = 1 ]
  alice 'keys add admin laptop.pub --name laptop --all --yes'
  alice 'keys add admin visitor.pub --name visitor --all --yes'
  eventually on web-1 'grep -c ssh-ed25519 /etc/ssh/lucia-authorized-keys/admin | grep -x 2'
  alice 'keys remove admin visitor --yes'
  eventually on web-1 'grep -c ssh-ed25519 /etc/ssh/lucia-authorized-keys/admin | grep -x 1'
  alice 'account token add prometheus --scope status,nodes --days 90' >/dev/null
  on web-1 'lucia-node-agent policy two-owners restart'
  on site 'lucia-enrollment-worker roster policy set restart-service=two-owners --yes'
}

copy_and_patch() {
  as alice 'echo Welcome >motd'
  alice 'cp motd web-1:/etc/motd --mode 644 --yes'
  alice 'cp web-1:/etc/hostname name --yes'
  alice "exec web-1 -c 'echo for owners only' --private --yes"
  { cat "${0%/*}/../../qualification/sample-packages.sh"; echo 'have tool; sample tool 2; publish'; } |
    on web-1 'rm -f /etc/apt/sources.list /etc/apt/sources.list.d/*; sh'
  eventually on site 'luciactl packages tool | grep "web-1 *tool"'
  alice 'updates check web-1'
  alice 'updates install web-1 --only tool --yes'
  eventually on site 'luciactl updates history | grep upgraded'
}

schedule_and_watch() {
  alice "exec --label role=web disk-usage.sh --every '2nd-Tue 04:00' --zone Europe/Berlin --name usage --yes"
  alice 'schedules run usage --yes'
  alice "updates install web-1 --security --every 'Tue 03:00' --zone UTC --name weekly --yes"
  alice 'schedules pause weekly --yes'
  alice 'checks add site --on web-1 --tcp controller.example.org:8443 --yes'
  alice "checks add queue --label role=web -c 'echo 7 waiting; exit 1' --yes"
  alice 'alerts set web-1 disk=97 cpu=90/15m'
  alice 'alerts set --label role=edge cpu=off'
  alice 'alerts mute web-1 --only disk-full:/srv --for 2d'
}

rename_and_remove() {
  on old-1 'systemctl stop lucia-node-agent'
  alice 'nodes remove old-1 --yes'
  on web-2 'hostname db-1; echo db-1 >/etc/hostname'
  eventually on site "luciactl --json nodes show web-2 | grep db-1"
  alice 'nodes rename web-2 db-1 --yes'
  eventually on web-2 'lucia-node-agent status --json | grep "\"hostname\":\"db-1\""'
  # These two orders stay open: one for a node that is off, and one for a second owner.
  on web-2 'systemctl stop lucia-node-agent'
  alice 'exec --node db-1 -c uptime --yes --no-wait'
  sleep 1 # Orders of the same second are listed by their codes.
  alice 'restart --node web-1 --service ssh --yes --no-wait' || [ $? = 2 ]
}

deploy_stack() {
  on web-1 'echo 2 >/etc/lucia-test-stack-stable; echo 1 >/etc/lucia-test-stacks; systemctl restart lucia-node-agent'
  eventually on site 'luciactl --json nodes show web-1 | grep composeVersion'
  for greeting in hello welcome; do
    as alice "mkdir -p shop; echo GREETING=$greeting >shop/.env
      echo 'services: {web: {image: \"app:1\", command: sleep 9999, network_mode: none, labels: [greeting=$greeting]}}' >shop/compose.yaml"
    alice 'stack deploy shop --node web-1 --yes'
  done
  on web-1 'systemctl stop lucia-node-agent'
  alice 'stack stop shop --yes --no-wait'
  alice "orders cancel $(on site 'luciactl orders --json | jq -r .drafts[0].code')"
  on web-1 'systemctl start lucia-node-agent'
}

join_with_tokens() {
  as alice "echo $(on site 'cat issuer.pub') >issuer.pub"
  alice "join-token create images --issuer issuer.pub --uses 5 --names 'edge-*' --yes"
  alice "join-token create edge --uses 5 --names 'edge-*' --label role=edge --to edge.token --yes"
  alice 'join-token create lost --to lost.token --yes'
  alice 'join-token revoke lost --yes'
  alice 'join-token create vendor --plain --to plain.token --yes'

  install_on edge-1 lucia-node-provision
  on site 'cat provisioning.jwt' | on edge-1 'install -D -m 0600 /dev/stdin /etc/choria/provisioning.jwt'
  on edge-1 "lucia-node-agent join $url --root-sha256 $root --provisioning-token /etc/choria/provisioning.jwt"
  eventually on edge-1 'lucia-node-provision status'

  install_on edge-2 lucia-node-contact
  on site "jq -n --rawfile root /etc/lucia/root.pem --arg token $(as alice 'cat edge.token') \
    '{controller_address: \"controller.example.org:8443\", controller_ca_cert: \$root, registration_token: \$token}'" |
    on edge-2 'install -D -m 0600 /dev/stdin /etc/lucia/first-boot.json'
  on edge-2 'touch console; ln -sf /root/console /dev/console; systemctl start lucia-node-contact'
  wait_until_online edge-2
  eventually on edge-2 'lucia-node-contact status | grep joined'
}

# Nothing listens on ntfy's port, so the connector has messages to keep.
start_connector() {
  on site 'cd /etc; echo 2 | tee lucia-test-alert-problem lucia-test-address-stable lucia-test-records lucia-test-connector-poll
    apt-get install -y lucia-connector; lucia-connector setup
    echo peer password | install -m 0640 -g lucia-connector /dev/stdin /etc/lucia/adguard.password' >/dev/null
  on site 'cat >>/etc/lucia/connector.toml; systemctl restart lucia-connector' <<END
[alerts.phone]
ntfy = "https://controller.example.org:8444/servers"
[dns]
adguard = "$ADGUARD"
user = "lucia"
password-file = "/etc/lucia/adguard.password"
domain = "lan.example.org"
networks = ["10.73.0.0/24"]
END
  bob 'exec --node edge-1 -c false --yes' || [ $? = 1 ]
  alice 'alerts mute web-2 --for 2h'
  eventually on site 'luciactl alerts | grep order-failed && luciactl alerts records | grep "web-1.*current"'
}

archive() { on "$1" "tar -cz -C / ${*:2}" >"$1.tar.gz"; }

stop_and_archive() {
  alice 'audit verify'
  alice 'orders --json' >/dev/null
  local node='etc/lucia etc/hostname etc/machine-id var/lib/lucia' site='etc/lucia var/lib/lucia/worker var/lib/lucia/controller'
  # So that the site has heard the last of what the nodes will remember.
  local heartbeat
  heartbeat=$(on web-1 'lucia-node-agent status --json | jq .heartbeats')
  eventually on web-1 "lucia-node-agent status --json | jq -e '.heartbeats > $heartbeat'"
  on web-1 'systemctl stop lucia-node-agent'
  archive web-1 "$node" etc/passwd etc/group etc/ssh/lucia-authorized-keys etc/ssh/sshd_config.d
  on edge-1 'systemctl stop lucia-node-agent'
  on edge-2 'systemctl stop lucia-node-agent lucia-node-contact'
  archive edge-1 "$node"
  archive edge-2 "$node"
  alice 'nodes block edge-2'
  on site 'systemctl stop lucia-connector; systemctl restart lucia-controller; age-keygen -o recovery.key
    mkdir /mnt/backup; lucia-enrollment-worker backup setup --to /mnt/backup/lucia --recipient $(age-keygen -y recovery.key)
    rm /etc/lucia/recovery.key'
  eventually on site '! luciactl --json status | grep hasKeyOnHost'
  on site 'systemctl stop lucia-backup.timer; cat $(ls /mnt/backup/lucia/* | tail -n 1)' >backup.tar.age
  on site 'cat recovery.key' >recovery.key
  site+=' var/lib/lucia/worker-root-key var/lib/lucia/worker-backup var/lib/lucia/connector'
  list_commands
  on site 'systemctl stop lucia-controller lucia-enrollment-worker'
  archive site "$site"
  archive laptop --exclude='.bash*' --exclude=.profile home/alice home/bob
  echo "$root" >root.sha256
  echo $(($(date +%s) + 5)) >./time
}

# list FILE USER@MACHINE PROGRAM COMMAND...: make.rs adds what each command shows.
list() {
  local command
  for command in "${@:4}"; do
    echo "$2\$ $3 $command --json" >>"$1.txt"
  done
}

list_commands() {
  local code
  list site root@site luciactl 'audit export' 'nodes events' nodes 'nodes show web-1' 'nodes show db-1' 'nodes history web-1' \
    'nodes label web-1' agents updates machines orders 'orders script list' 'orders script show disk-usage' \
    'account owners' 'account token list' status
  for code in $(on site 'luciactl orders --json | jq -r ".drafts[] | select(.kind == \"exec\" or .kind == \"stack\" or .kind == \"install-updates\") | .code"'); do
    list site root@site luciactl "orders result $code"
  done
  list site root@site lucia-enrollment-worker status pending 'owner list' 'roster show' 'audit anchors'
  list owners alice@laptop luciactl 'account context list' 'account whoami' 'audit verify'
  list owners bob@laptop luciactl 'account whoami'
  list node root@web-1 lucia-node-agent status 'policy show'
  list site root@site luciactl 'keys list' 'stack list' 'stack show shop' 'join-token list' schedules 'schedules show usage' checks \
    'alerts rules web-1' 'alerts rules edge-1' 'packages tool' 'updates history'
  list site root@site lucia-enrollment-worker 'join-token list'
  list owners alice@laptop luciactl 'stack history shop' 'stack export shop exported'
  list node root@site luciactl 'keys list' 'stack show shop'
  list connector root@site luciactl alerts
  list edge root@edge-1 lucia-node-provision status
  list edge root@edge-2 lucia-node-contact status
}

create_site
add_people
add_nodes
copy_and_patch
give_orders
schedule_and_watch
deploy_stack
join_with_tokens
start_connector
rename_and_remove
stop_and_archive
