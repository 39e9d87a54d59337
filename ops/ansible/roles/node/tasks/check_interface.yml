# Changes nothing. With `interface`, the host's network belongs to the operator, and the node uses an address that is there.
- name: Read the host's interfaces
  ansible.builtin.command: ip -json address show
  register: node_links
  changed_when: false
  check_mode: false
- name: Find the node's address at its interface
  ansible.builtin.set_fact:
    node_interface_address: >-
      {{ smartswitch_sections | smartswitch_interface_address(node_links.stdout | from_json, smartswitch_virtual_address) }}
