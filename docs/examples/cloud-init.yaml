#cloud-config
# Installs the Lucia agent and joins. See new-server.md for the values to replace.
runcmd:
  - |
    set -e
    /usr/lib/apt/apt-helper download-file http://packages.example.org/lucia/add-repository /run/add-repository SHA256:ADD_REPOSITORY_SHA256
    sh /run/add-repository http://packages.example.org/lucia
    apt-get install -y lucia-node-agent
    # In a unit of its own, so that the boot does not wait for the approval.
    systemd-run --unit lucia-join -p StandardOutput=journal+console -p Restart=on-failure -p RestartSec=30 \
      lucia-node-agent join https://controller.example.org:8443 --root-sha256 HEX
