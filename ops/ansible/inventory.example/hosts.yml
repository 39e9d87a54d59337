# Nodes beside the racks' own switches. ../switches.example has nodes that are the switches.
# One group for each rack. An id belongs to the data of a node: a node that lost its disk gets a new one.
smartswitch:
  children:
    rack1:
      vars: {smartswitch_rack: row1/rack1}
      hosts:
        tor1: {ansible_host: 10.0.1.254, smartswitch_id: "1"}
    rack2:
      vars: {smartswitch_rack: row1/rack2}
      hosts:
        tor2: {ansible_host: 10.0.2.254, smartswitch_id: "2"}
    rack3:
      vars: {smartswitch_rack: row2/rack1}
      hosts:
        tor3: {ansible_host: 10.0.3.254, smartswitch_id: "3"}
# A host with Prometheus, which watches all nodes. It need not be one of them.
monitoring:
  hosts:
    tor1:
