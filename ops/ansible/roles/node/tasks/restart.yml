# Replaces the node's process. A failure here stops the rolling update, because the same change would break the next node too.
# If a switch gives way to a bridge, the restart makes that bridge. A full check would miss it.
- name: Try the installed program and the configuration
  ansible.builtin.command: >-
    smartswitch check --config /etc/smartswitch/node.toml {{ '--text-only' if node_bridge.waits_for_restart | default(false) else '' }}
  changed_when: false
- name: Note the parts that are unwell already
  smartswitch_wait:
    condition: serves
    timeout_s: 0
  register: node_before
  failed_when: false
# If the quorum needs the node, the update goes on with the next one, and verify.yml fails for this one.
- name: Wait until the directory can do without the node
  smartswitch_wait:
    condition: may_stop
    timeout_s: "{{ smartswitch_timeout_s }}"
  register: node_quorum
  failed_when: false
- name: Start a new process
  when: node_quorum.problems | length == 0
  block:
    # The status is 3 if the running node cannot hand over, such as one with ports of DPDK.
    - name: Hand over to a new process
      ansible.builtin.command: smartswitch upgrade
      register: node_upgrade
      changed_when: node_upgrade.rc == 0
      failed_when: node_upgrade.rc not in [0, 3]
      # The new process would inherit the old sandbox.
      when: "'service' not in node_pending"
    - name: Restart a node that cannot hand over
      ansible.builtin.systemd:
        name: smartswitch
        state: restarted
      when: node_upgrade is not changed
    - name: Wait until the node serves as well as before
      smartswitch_wait:
        condition: serves
        ignored_parts: "{{ node_before.unwell_parts }}"
        timeout_s: "{{ smartswitch_timeout_s }}"
    - name: Note that the node is up to date
      ansible.builtin.set_fact:
        node_pending: []
