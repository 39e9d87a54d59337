# What `make package` or `make package-no-dpdk` builds. A path on the machine that runs Ansible.
smartswitch_package: "{{ playbook_dir }}/../../smartswitch.deb"
# The program on the machine that runs Ansible, which makes certificates. `make install` puts it into the PATH.
smartswitch_program: smartswitch
# Folder of the certificate authority on the machine that runs Ansible. Its `ca.key` must stay secret.
smartswitch_pki: "{{ inventory_dir }}/pki"
# Certificates are renewed when fewer days are left.
smartswitch_renew_days: 60
# Address of a node for other nodes.
smartswitch_address: "{{ ansible_host }}:6364"
# Whether its port is opened for UDP and TCP in firewalld or ufw.
smartswitch_open_port: true
# Router of the rack, for a node that is a switch with `host_interface`: `gateway` in [node]. Empty for none.
smartswitch_gateway: ""
# Sections of node.toml, for all nodes, for a rack, and for one host. Lists are joined.
smartswitch_config: {}
smartswitch_config_rack: {}
smartswitch_config_host: {}
# An IPv4 address with its prefix length, such as 10.0.1.250/24, that keepalived moves between the nodes of a rack. Empty for none.
smartswitch_virtual_address: ""
# The interface for that address. Empty for the one that has an address in the same subnet.
smartswitch_virtual_interface: ""
# The VRRP router id, from 1 to 255. No other VRRP group on the same network may use it.
smartswitch_virtual_router_id: "{{ smartswitch_virtual_address.split('/')[0].split('.')[-1] }}"
# The health check that a node must pass to hold the address.
smartswitch_virtual_check: "http://127.0.0.1:9311/healthz{{ '/content' if smartswitch_sections.content is defined else '' }}"
