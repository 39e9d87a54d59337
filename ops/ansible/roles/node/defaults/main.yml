# meta/argument_specs.yml describes these variables.
smartswitch_package: "{{ playbook_dir }}/../../smartswitch.deb"
smartswitch_program: smartswitch
# Ansible reads each file below an inventory as a list of hosts, unless it is hidden. Releases up to 0.5.0 put the keys into `pki` itself.
smartswitch_pki: "{{ inventory_dir }}/pki{{ '' if (inventory_dir ~ '/pki/ca.crt') is file else '/.keys' }}"
smartswitch_renew_days: 60
# survey.yml finds the addresses of all nodes.
smartswitch_address: "{{ node_addresses[inventory_hostname] | default(ansible_host ~ ':6364') }}"
smartswitch_open_port: true
smartswitch_gateway: ""
smartswitch_bridge_ports: []
smartswitch_bridge_stp: false
smartswitch_bridge_mtu: 0
smartswitch_config: {}
smartswitch_config_rack: {}
smartswitch_config_host: {}
smartswitch_restart: true
smartswitch_remove_dataplane: false
smartswitch_timeout_s: 90
smartswitch_virtual_address: ""
smartswitch_virtual_interface: ""
smartswitch_virtual_router_id: "{{ (smartswitch_virtual_address or '').split('/')[0].split('.')[-1] }}"
smartswitch_virtual_check: "{{ smartswitch_sections | smartswitch_health_url(smartswitch_virtual_address) }}"
