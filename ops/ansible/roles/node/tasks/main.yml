# Installs, configures and starts a node. Leaves a running node alone: see update.yml.
- name: Make and renew certificates
  ansible.builtin.import_tasks: certificates.yml
- name: Install and configure the node
  ansible.builtin.import_tasks: install.yml
- name: Open the port for other nodes
  ansible.builtin.include_tasks: firewall.yml
  when: smartswitch_open_port | bool
- name: Prepare the packet path
  ansible.builtin.include_role:
    name: packet_path
  vars:
    packet_path_devices: "{{ node_devices }}"
    packet_path_beside_bridge: "{{ node_kernel_interface | length > 0 }}"
    packet_path_workers: "{{ smartswitch_sections.dataplane.cores | length }}"
  when: smartswitch_sections.dataplane is defined
- name: Make the rack's bridge
  ansible.builtin.include_tasks: bridge.yml
  when: node_bridge_settings | length > 0
- name: Find out whether the node runs, for a dry run
  ansible.builtin.command: systemctl show --property=MainPID --value smartswitch  # noqa: command-instead-of-module
  register: node_process
  changed_when: node_process.stdout == '0'
  check_mode: false
  when: ansible_check_mode
- name: Start the node
  when: not ansible_check_mode
  block:
    - name: Start the node where it does not run
      ansible.builtin.systemd:
        name: smartswitch
        daemon_reload: true
        enabled: true
        state: started
    # A dead node fails here, where it does not stop the update of the others.
    - name: Wait until the node answers
      smartswitch_wait:
        condition: answers
        timeout_s: "{{ smartswitch_timeout_s }}"
      register: node_started
    # It may be the founder, for which all others wait.
    - name: Restart a node that was started alone, before it had this configuration
      ansible.builtin.systemd:
        name: smartswitch
        state: restarted
      when: not node_started.has_directory and smartswitch_restart | bool
