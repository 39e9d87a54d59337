smartswitch_certificate: "{{ smartswitch_pki }}/{{ '%016x' | format(smartswitch_id | string | int(base=16)) }}"
# What the inventory says about this node, in the words of node.toml.
smartswitch_sections: "{{ [smartswitch_config, smartswitch_config_rack, smartswitch_config_host] | smartswitch_merge }}"
node_data: "{{ smartswitch_sections.node.data | default('/var/lib/smartswitch') }}"
node_drop_ins: /etc/systemd/system/smartswitch.service.d
