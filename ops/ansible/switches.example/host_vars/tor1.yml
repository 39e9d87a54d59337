# The memcached servers are in this rack, at eth3 and eth4. So its node can send UDP requests to their MAC addresses.
# Beside a bridge it finds these by itself.
smartswitch_bridge_ports: [eth1, eth2, eth3, eth4]
smartswitch_config_rack: "{{ rack_sections[rack_form] }}"

# The sections for each form. An entry with a known name adds its keys to that of group_vars/smartswitch.yml.
rack_sections:
  bridge:
    pool:
      - name: web
        vip: 10.0.1.100
  switch:
    dataplane:
      port:
        - {name: cache1, device: "net_af_xdp2,iface=eth3"}
        - {name: cache2, device: "net_af_xdp3,iface=eth4"}
    pool:
      - name: web
        vip: 10.0.1.100
        server:
          - {name: cache1, mac: "02:00:00:00:01:0b", port: cache1}
          - {name: cache2, mac: "02:00:00:00:01:0c", port: cache2}
