# The hosts of `make test-debian-13`: a switch, and a node from the package without DPDK. $LAB is the folder of the lab.
smartswitch:
  vars:
    ansible_ssh_common_args: -F {{ lookup('env', 'LAB') }}/ssh
    ansible_pipelining: true
    ansible_python_interpreter: /usr/bin/python3
    smartswitch_program: /target/fast/smartswitch
    smartswitch_pki: "{{ lookup('env', 'LAB') }}/debian-13/pki"
    smartswitch_config:
      admin: {listen: "0.0.0.0:9311", allow: [127.0.0.0/8, 10.77.0.0/24]}
      content: {listen: "0.0.0.0:9340", clients: [10.77.0.0/24]}
  hosts:
    host1:
      ansible_host: 10.77.0.1
      smartswitch_id: "1"
      smartswitch_rack: row1/rack1
      smartswitch_package: "{{ lookup('env', 'LAB') }}/debian-13/smartswitch.deb"
      packet_path_huge_pages: 0   # Containers cannot reserve any.
      smartswitch_config_host:
        origin: [{name: doc, path: /usr/share/doc}]
        dataplane:
          cores: [0]
          port:
            - {name: one, device: "net_af_xdp0,iface=port1"}
            - {name: two, device: "net_af_xdp1,iface=port2"}
    host2:
      ansible_host: 10.77.0.2
      smartswitch_id: "2"
      smartswitch_rack: row1/rack2
      smartswitch_package: "{{ lookup('env', 'LAB') }}/debian-13/smartswitch-no-dpdk.deb"
      smartswitch_virtual_address: 10.77.0.100/24
monitoring:
  hosts:
    host1:
