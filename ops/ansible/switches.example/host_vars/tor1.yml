# The memcached servers are in this rack, so its switch can send UDP requests to their MAC addresses.
# An entry with a known name adds its keys to that of group_vars/smartswitch.yml.
smartswitch_config_rack:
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
