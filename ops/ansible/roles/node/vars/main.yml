smartswitch_certificate: "{{ smartswitch_pki }}/{{ '%016x' | format(smartswitch_id | string | int(base=16)) }}"
# What the inventory says about this node, in the words of node.toml.
smartswitch_sections: "{{ [smartswitch_config, smartswitch_config_rack, smartswitch_config_host] | smartswitch_merge_inventory }}"
node_data: "{{ smartswitch_sections.node.data | default('/var/lib/smartswitch') }}"
node_drop_ins: /etc/systemd/system/smartswitch.service.d
# The `interface` or the `bridge` of [dataplane]. It is empty unless the node works beside the kernel.
node_kernel_interface: "{{ smartswitch_sections | smartswitch_kernel_interface }}"
# Whether the virtual address of keepalived is the `vip` of a pool.
node_shares_vip: "{{ smartswitch_sections | smartswitch_shares_vip(smartswitch_virtual_address) }}"
# The DPDK devices of a switch's ports, and of the members of its bonds.
node_devices: >-
  {{ smartswitch_sections.dataplane.port | default([]) | selectattr('device', 'defined') | map(attribute='device') | list +
     smartswitch_sections.dataplane.port | default([]) | selectattr('bond', 'defined') | map(attribute='bond') | flatten }}
# The settings of the rack's bridge. They are empty unless the role makes one.
node_bridge_settings: >-
  {{ smartswitch_sections | smartswitch_bridge_settings(
       smartswitch_bridge_ports, smartswitch_gateway, smartswitch_bridge_stp | bool, smartswitch_bridge_mtu | int) }}
node_dataplane_refusal: >-
  {{ inventory_hostname }} has [dataplane], but the inventory gives it no `dataplane` with an interface, a bridge or ports.
  A restart would cut off the rack of a switch. Beside the kernel, it would end the virtual addresses and the filters.
  Restore `dataplane` in smartswitch_config, smartswitch_config_rack or smartswitch_config_host.
  If the node is meant to lose it, run the playbook with `-e smartswitch_remove_dataplane=true --limit {{ inventory_hostname }}`.
