# Makes the rack's bridge, now and after each boot. check_bridge.yml has accepted its settings.
- name: Install the bridge's script and service
  ansible.builtin.copy:
    src: "{{ item.name }}"
    dest: "{{ item.folder }}/{{ item.name }}"
    mode: "{{ item.mode }}"
  loop:
    - {name: smartswitch-bridge, folder: /usr/local/sbin, mode: "0755"}
    - {name: smartswitch-bridge.service, folder: /etc/systemd/system, mode: "0644"}
  loop_control:
    label: "{{ item.name }}"
  register: node_bridge_files
- name: Write the bridge's settings
  ansible.builtin.template:
    src: smartswitch-bridge.j2
    dest: /etc/default/smartswitch-bridge
    mode: "0644"
# While a switch has the ports, the service is only enabled. It starts when update.yml restarts the node.
- name: Enable the bridge, and apply its settings
  ansible.builtin.systemd:
    name: smartswitch-bridge
    daemon_reload: true
    enabled: true
    state: "{{ omit if node_bridge.waits_for_restart else node_bridge_state }}"
  vars:
    node_bridge_state: "{{ 'started' if node_bridge.is_applied and node_bridge_files is not changed else 'restarted' }}"
  # A dry run has not copied the service.
  when: not (ansible_check_mode and node_bridge_files is changed)
# The service goes on after a failed step, so that the host stays reachable. It lists such steps in this file.
- name: Fail if the host has refused a setting of the bridge
  ansible.builtin.command: cat /run/smartswitch-bridge.failed
  register: node_bridge_failures
  changed_when: false
  failed_when: node_bridge_failures.rc == 0
  when: not (ansible_check_mode or node_bridge.waits_for_restart)
