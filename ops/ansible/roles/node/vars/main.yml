smartswitch_certificate: "{{ smartswitch_pki }}/{{ '%016x' | format(smartswitch_id | string | int(base=16)) }}"
# What the inventory says about this node, in the words of node.toml.
smartswitch_sections: "{{ [smartswitch_config, smartswitch_config_rack, smartswitch_config_host] | smartswitch_merge_inventory }}"
node_data: "{{ smartswitch_sections.node.data | default('/var/lib/smartswitch') }}"
node_drop_ins: /etc/systemd/system/smartswitch.service.d
node_dataplane_refusal: >-
  {{ inventory_hostname }} is a switch, but the inventory gives it no `dataplane` with ports. A restart would cut its rack off.
  Restore `dataplane` in smartswitch_config, smartswitch_config_rack or smartswitch_config_host.
  If the node is meant to stop switching, run the playbook with `-e smartswitch_remove_dataplane=true --limit {{ inventory_hostname }}`.
