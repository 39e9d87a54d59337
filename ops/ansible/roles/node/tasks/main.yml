# Installs, configures and starts a node. Leaves a running node alone: see update.yml.
- name: Make and renew certificates
  ansible.builtin.include_tasks: certificates.yml
- name: Install and configure the node
  ansible.builtin.include_tasks: install.yml
- name: Open the port for other nodes
  ansible.builtin.include_tasks: firewall.yml
  when: smartswitch_open_port
- name: Prepare the packet path
  ansible.builtin.include_role:
    name: packet_path
  vars:
    packet_path_devices: >-
      {{ smartswitch_sections.dataplane.port | selectattr('device', 'defined') | map(attribute='device') | list +
         smartswitch_sections.dataplane.port | selectattr('bond', 'defined') | map(attribute='bond') | flatten }}
    packet_path_workers: "{{ smartswitch_sections.dataplane.cores | length }}"
  when: smartswitch_sections.dataplane is defined
- name: Start the node where it does not run
  ansible.builtin.systemd:
    name: smartswitch
    daemon_reload: true
    enabled: true
    state: started
- name: Ask whether the running node has a part in the directory
  ansible.builtin.command: smartswitch directory status
  register: node_part
  changed_when: false
  failed_when: false
- name: Restart a node that was started alone, before it had this configuration
  ansible.builtin.systemd:
    name: smartswitch
    state: restarted
  when: "'add [directory]' in node_part.stderr"
