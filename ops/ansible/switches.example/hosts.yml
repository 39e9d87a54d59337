# Racks whose switches are the hosts of their nodes. docs/racks.md explains this inventory, and `make lab` deploys it.
# `ansible_host` is in the management network, because the playbook gives the interfaces in the rack to the bridge or to the node.
# `rack_network` belongs to this example: group_vars/smartswitch.yml derives the rack's addresses from it.
monitoring:
  hosts:
    tor1:
smartswitch:
  hosts:
    tor1: {ansible_host: 10.77.0.1, smartswitch_id: "1", smartswitch_rack: row1/rack1, rack_network: 10.0.1}
    tor2: {ansible_host: 10.77.0.2, smartswitch_id: "2", smartswitch_rack: row1/rack2, rack_network: 10.0.2}
    tor3: {ansible_host: 10.77.0.3, smartswitch_id: "3", smartswitch_rack: row1/rack3, rack_network: 10.0.3}
