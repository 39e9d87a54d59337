# DPDK devices of the ports in [dataplane] and of the members of bonds, such as 0000:03:00.0 or net_af_xdp0,iface=eth1. The role `node` fills it in.
packet_path_devices: []
# Workers in [dataplane]. Each has a queue on each port.
packet_path_workers: 1
# Minimum number of huge pages of 2 MiB that the host reserves. A larger pool stays. 0 leaves them as they are.
packet_path_huge_pages: 512
# Users that run virtual machines or functions. Those that exist may make sockets in /run/smartswitch-vm.
packet_path_vm_users: [libvirt-qemu]
