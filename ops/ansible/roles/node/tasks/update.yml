# Brings a running node up to date with its files. What has to be done is decided by what runs, and not by what this run of Ansible
# changed: so the next run completes one that was interrupted.
- name: Take on the configuration and certificates
  ansible.builtin.command: smartswitch reload --json {{ '--dry-run' if ansible_check_mode else '' }}
  check_mode: false
  register: node_reload
  # A node that failed to start is started again each second.
  until: node_reload.rc == 0
  retries: 20
  delay: 1
  changed_when: (node_reload.stdout | from_json).changes | selectattr('takes_effect', 'eq', 'reload') | list | length > 0
- name: Compare the running program with the installed one
  ansible.builtin.shell: cmp -s /proc/$(systemctl show --property=MainPID --value smartswitch)/exe /usr/bin/smartswitch
  register: node_program
  changed_when: false
  failed_when: node_program.rc > 1
  check_mode: false
- name: Replace the running process
  when: >-
    node_program.rc == 1 or
    (node_reload.stdout | from_json).changes | selectattr('takes_effect', 'eq', 'restart') | list | length > 0
  block:
    - name: Try the installed program and the configuration
      ansible.builtin.command: smartswitch check --config /etc/smartswitch/node.toml
      changed_when: false
    - name: Wait until the directory can do without the node
      ansible.builtin.include_tasks: gate.yml
    # The status is 2 if the installed release lacks the command, and 3 if the running node cannot hand over, such as an older release.
    - name: Hand over to a new process
      ansible.builtin.command: smartswitch upgrade
      register: node_upgrade
      changed_when: node_upgrade.rc == 0
      failed_when: node_upgrade.rc not in [0, 2, 3]
    # A dry run cannot tell which of the two it would be, and reports the change here.
    - name: Restart a node that cannot hand over
      ansible.builtin.systemd:
        name: smartswitch
        state: restarted
      when: ansible_check_mode or node_upgrade.rc != 0
- name: Wait until all parts of the node have started
  ansible.builtin.command: smartswitch status --json
  register: node_parts
  # A part that runs and misses its servers, such as Kafka's, stops no update. The first release lacks the command, and ends with 2.
  until: node_parts.rc == 2 or node_parts.stdout | length > 0 and (node_parts.stdout | from_json).parts | rejectattr('runs') | list | length == 0
  failed_when: node_parts.rc != 2 and node_parts.stdout | length == 0
  retries: 10
  delay: 1
  changed_when: false
  check_mode: false
- name: Wait until the node has its part in the directory
  ansible.builtin.include_tasks: gate.yml
