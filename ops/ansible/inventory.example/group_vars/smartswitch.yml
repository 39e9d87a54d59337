# Configuration of all nodes, in the words of node.toml (`smartswitch help config`). A rack can add to it with `smartswitch_config_rack`
# in its `vars`, and a host with `smartswitch_config_host`.
smartswitch_config:
  admin:
    listen: 0.0.0.0:9311           # 127.0.0.1:9311 must work: the playbooks use it.
    allow: [127.0.0.0/8, 10.0.1.254]  # The node's own machine, and the host of Prometheus.

  # memcached clients of each rack use their node. It spreads the keys over these servers.
  pool:
    - name: web
      listen: "{{ ansible_host }}:11211"
      clients: [10.0.0.0/8]
      hash: one_at_a_time
      # Caches hot keys. Set this only if all writes to these servers pass these nodes. Otherwise, clients can read old values.
      coherence: fabric
      server:
        - {name: 10.0.0.11:11211}
        - {name: 10.0.0.12:11211}

  # The packet path at an interface of the host, which keeps its settings. A pool with a `vip` then serves UDP too. Add that key
  # to `smartswitch_config_rack` of the servers' rack: see docs/ansible.md#the-packet-path-at-an-interface.
  # dataplane:
  #   cores: [1]
  #   interface: eth0

  # Files over HTTP. Add an `origin` to `smartswitch_config_host` of the node that has the files.
  content:
    listen: "{{ ansible_host }}:9340"
    clients: [10.0.0.0/8]
    disk: /var/lib/smartswitch/content
    capacity: 200GiB

  # HTTP servers that each node caches. docs/web.md#kinds lists the kinds.
  # origin:
  #   - {name: pypi, url: "https://pypi.org/", kind: pypi}
  #   - {name: central, url: "https://repo1.maven.org/maven2/", kind: maven}

  # Hadoop's clients read blocks from the node of their rack.
  # hdfs:
  #   cluster: prod
  #   namenodes: [10.0.0.21:8020, 10.0.0.22:8020]
  #   listen: "{{ ansible_host }}:8020"
  #   data: "{{ ansible_host }}:9866"
  #   clients: [10.0.0.0/8]

  # Kafka's consumers read from the node of their rack.
  # kafka:
  #   brokers: [10.0.0.31:9092]
  #   listen: "{{ ansible_host }}:9092"
  #   clients: [10.0.0.0/8]
