# Installs the agent, and joins each server with a join token. See "Use Prometheus and Ansible".
#   lucia_repository   the URL at which you serve the package directory
#   lucia_token_file   the token's file on your computer, as an absolute path
- name: Join servers to Lucia Nodes
  hosts: all
  become: true
  gather_facts: false
  vars:
    # Otherwise the token would be written to a temporary file on the server.
    ansible_pipelining: true
  tasks:
    # A server could otherwise read your files or send its tasks elsewhere, by returning facts.
    - name: Check that facts cannot replace variables
      ansible.builtin.assert:
        that: not lookup('ansible.builtin.config', 'INJECT_FACTS_AS_VARS')
        fail_msg: "First run: export ANSIBLE_INJECT_FACT_VARS=False"
        quiet: true

    - name: Add the package repository
      ansible.builtin.script:
        # Your own copy has the signing key, so the web server needs no trust.
        cmd: "{{ lucia_add_repository | default('/srv/lucia/add-repository') }} {{ lucia_repository | quote }}"
        creates: /usr/bin/lucia-node-agent

    - name: Install the agent
      ansible.builtin.command:
        cmd: apt-get install -y -o DPkg::Lock::Timeout=300 lucia-node-agent
        creates: /usr/bin/lucia-node-agent
      environment:
        DEBIAN_FRONTEND: noninteractive

    - name: Check whether the server has joined
      ansible.builtin.command: systemctl is-active --quiet lucia-node-agent
      register: agent
      changed_when: false
      failed_when: false

    - name: Join the fleet
      when: agent.rc != 0
      block:
        - name: Join with the token
          ansible.builtin.command:
            cmd: lucia-node-agent join --token-file /dev/stdin --timeout 300
            stdin: "{{ lookup('ansible.builtin.file', lucia_token_file) }}"
          register: join
          no_log: true
      rescue:
        # no_log hides the reason too. The agent never prints the token.
        - name: Report why the server did not join
          ansible.builtin.fail:
            msg: "{{ join.stderr | default('Check that lucia_token_file names a file on your computer.') }}"
