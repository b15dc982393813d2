#cloud-config
# Installs the Lucia agent and joins. It contains a join token, so keep it secret.
write_files:
  - path: /root/lucia-join-token
    permissions: "0600"
    content: {token}
  - path: /etc/systemd/system/lucia-join.service
    content: |
      # Runs at each boot until join has deleted the token.
      [Unit]
      Description=Install the Lucia agent and join its fleet
      ConditionPathExists=/root/lucia-join-token
      Wants=network-online.target
      After=network-online.target

      [Service]
      Environment=DEBIAN_FRONTEND=noninteractive
      ExecStartPre=/usr/lib/apt/apt-helper download-file {url}/add-repository /run/add-repository SHA256:{sha256}
      ExecStartPre=dpkg --configure --pending
      ExecStartPre=sh /run/add-repository {url}
      ExecStartPre=apt-get install --yes lucia-node-agent
      # join leaves the file if it was interrupted just after the approval.
      ExecStart=sh -c 'lucia-node-agent join --token-file /root/lucia-join-token && rm -f /root/lucia-join-token'
      StandardOutput=journal+console
      TimeoutStartSec=30min
      Restart=on-failure
      RestartSec=30
      # The token was refused.
      RestartPreventExitStatus=31

      [Install]
      WantedBy=multi-user.target
runcmd:
  - [systemctl, enable, --now, --no-block, lucia-join.service]
