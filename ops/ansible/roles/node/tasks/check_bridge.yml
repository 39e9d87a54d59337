# Changes nothing. A reboot would pick up the files of bridge.yml and node.toml, so this check comes before they are written.
- name: Check that the host's network fits the form of the rack
  smartswitch_check_bridge:
    bridge: "{{ smartswitch_sections.dataplane.bridge | default('') }}"
    settings: "{{ node_bridge_settings }}"
    address: "{{ smartswitch_sections.node.address | default('') }}"
    devices: "{{ node_devices }}"
  register: node_bridge
