argument_specs:
  main:
    short_description: Prepares a host for the packet path
    options:
      packet_path_devices:
        description: DPDK devices of the ports and of the members of bonds. The role `node` takes them from [dataplane].
        type: list
      packet_path_beside_bridge:
        description: Whether the node has `interface` or `bridge`, and so needs AF_XDP and no huge pages. The role `node` takes it from [dataplane].
        type: bool
      packet_path_workers:
        description: Number of workers. Each has a queue on each port. The role `node` takes it from [dataplane].
        type: int
      packet_path_huge_pages:
        description: Minimum number of huge pages of 2 MiB that the host reserves. A larger pool stays. 0 leaves them as they are.
        type: int
      packet_path_vm_users:
        description: Users that run virtual machines or functions. Those that exist may make sockets in /run/smartswitch-vm.
        type: list
