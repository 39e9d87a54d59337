# Brings a running node up to date with its files. What has to be done is decided by what runs, and not by what this run of Ansible
# changed: so the next run completes one that was interrupted.
- name: Compare the running node with the installed binary and service
  ansible.builtin.command:
    argv: [sh, -c, "{{ lookup('file', 'outdated.sh') }}"]
  register: node_outdated
  changed_when: false
  check_mode: false
- name: Reload the configuration and certificates
  ansible.builtin.command: smartswitch reload --json {{ '--dry-run' if ansible_check_mode else '' }}
  check_mode: false
  register: node_reload
  changed_when: node_reload.rc == 0 and 'reload' in (node_reload.stdout | from_json).changes | map(attribute='takes_effect')
  # An outdated node may refuse a key that it does not know, or a folder outside its sandbox.
  failed_when: node_reload.rc != 0 and node_outdated.stdout == ''
# install.yml has compared the files. An earlier run may have installed one without [dataplane], and left the node running.
- name: Refuse to take the switch from a rack
  ansible.builtin.fail:
    msg: "{{ node_dataplane_refusal }}"
  when:
    - node_reload.rc == 0 and (node_reload.stdout | from_json).changes | smartswitch_ends_dataplane
    - not smartswitch_remove_dataplane | bool
- name: List the changes that need a new process
  ansible.builtin.set_fact:
    node_pending: "{{ node_outdated.stdout_lines + node_changes | selectattr('takes_effect', 'eq', 'restart') | map(attribute='path') | list }}"
  vars:
    node_changes: "{{ (node_reload.stdout | from_json).changes if node_reload.rc == 0 else [] }}"
  changed_when: ansible_check_mode and node_pending | length > 0
- name: Replace the running process
  ansible.builtin.include_tasks: restart.yml
  when: node_pending | length > 0 and smartswitch_restart | bool and not ansible_check_mode
