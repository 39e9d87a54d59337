# The form of a rack. This variable belongs to this example. Set it for single racks in hosts.yml.
#   bridge: a Linux bridge switches, and the node works beside it. The rack keeps its network while the node is down.
#   switch: the node switches, with DPDK. It is faster for memcached over UDP, but each restart cuts the rack off.
rack_form: bridge

# The `dataplane` of each form.
rack_dataplanes:
  bridge:
    cores: [1]
    bridge: br0
  switch:
    cores: [1]
    host_interface: ss0
    port:
      - {name: uplink, device: "net_af_xdp0,iface=eth1"}
      - {name: clients, device: "net_af_xdp1,iface=eth2"}
# The playbook makes the bridge of these interfaces. A switch ignores this list.
smartswitch_bridge_ports: [eth1, eth2]

# The rack's router, behind the uplink.
smartswitch_gateway: "{{ rack_network }}.253"
# The AF_XDP ports of a switch need no huge pages. Remove this line if you give NICs to DPDK.
packet_path_huge_pages: 0

# The configuration of all nodes, in the words of node.toml (`smartswitch help config`).
smartswitch_config:
  node:
    address: "{{ rack_network }}.254/24"   # Clients and other nodes use this address.
  admin:
    listen: 0.0.0.0:9311                   # 127.0.0.1:9311 must work: the playbooks use it.
    allow: [127.0.0.0/8, 10.77.0.0/24]

  dataplane: "{{ rack_dataplanes[rack_form] }}"

  content:
    listen: "{{ rack_network }}.254:9340"
    clients: ["{{ rack_network }}.0/24"]
    disk: /mnt/nvme0/smartswitch
    capacity: 80%

  # Hadoop's clients connect to the NameNode as before, and the node intercepts them.
  hdfs:
    cluster: prod
    namenodes: [10.0.100.1:8020]
    intercept: true
    data: "{{ rack_network }}.254:9866"
    clients: ["{{ rack_network }}.0/24"]

  # All racks share this pool, and each node caches its hot keys. host_vars/tor1.yml gives it a virtual address in the servers' rack.
  pool:
    - name: web
      listen: 0.0.0.0:11211
      clients: ["{{ rack_network }}.0/24"]
      hash: one_at_a_time
      # Caches hot keys. Set this only if all writes to these servers pass these nodes. Otherwise, clients can read old values.
      coherence: fabric
      server:
        - {name: cache1, address: 10.0.1.11:11211}
        - {name: cache2, address: 10.0.1.12:11211}

  # Counts syslog's warnings and worse, and drops nothing. Without `count_only`, no other syslog line leaves a rack.
  filter:
    - {name: syslog, port: 514, where: severity <= 4, count_only: true}
