argument_specs:
  main:
    short_description: A SmartSwitch node as a service
    options:
      smartswitch_id:
        description: Id of the node, in hexadecimal digits. Each id is used once, also after a node is gone.
        type: str
        required: true
      smartswitch_rack:
        description: Rack of the node, such as row1/rack1. Copies are spread over racks.
        type: str
        required: true
      smartswitch_gateway:
        description: Router through which a switch, or a bridge that the role makes, reaches other racks.
        type: str
      smartswitch_bridge_ports:
        description: Interfaces of which the role makes the `bridge` of [dataplane]. If there are none, it leaves the network alone.
        type: list
      smartswitch_bridge_stp:
        description: Whether that bridge runs the spanning tree protocol.
        type: bool
      smartswitch_bridge_mtu:
        description: MTU of the ports of that bridge, in bytes. 0 leaves it as it is.
        type: int
      smartswitch_address:
        description: Address and port of the node for other nodes. It defaults to the `address` of a node with a packet path, else to ansible_host.
        type: str
      smartswitch_open_port:
        description: Whether that port is opened for UDP and TCP in firewalld or ufw.
        type: bool
      smartswitch_config:
        description: Sections of node.toml for all nodes.
        type: dict
      smartswitch_config_rack:
        description: Sections for the nodes of one rack. Lists are joined, and entries with the same name are merged.
        type: dict
      smartswitch_config_host:
        description: Sections for one host, which are merged last.
        type: dict
      smartswitch_package:
        description: Path of the Debian package, on the machine that runs Ansible.
        type: str
      smartswitch_program:
        description: The binary that makes certificates, on the machine that runs Ansible.
        type: str
      smartswitch_pki:
        description: Folder of the CA and of all keys, on the machine that runs Ansible. It must stay secret.
        type: str
      smartswitch_renew_days:
        description: Certificates are renewed when fewer days are left.
        type: int
      smartswitch_restart:
        description: Whether a running node may be restarted or upgraded. If not, the play fails for each node that needs it.
        type: bool
      smartswitch_remove_dataplane:
        description: Whether a node may lose its [dataplane]. If not, the playbook stops before it changes a host.
        type: bool
      smartswitch_timeout_s:
        description: Maximum time of each wait for a node, or for the quorum.
        type: int
      smartswitch_virtual_address:
        description: An IPv4 address with its prefix length, which keepalived moves between the nodes of a rack. It may be a pool's `vip`. Empty for none.
        type: str
      smartswitch_virtual_interface:
        description: The interface for the virtual address. Empty for the one that has an address in the same subnet.
        type: str
      smartswitch_virtual_router_id:
        description: The VRRP router id, from 1 to 255. No other VRRP group on the same network may use it.
        type: raw
      smartswitch_virtual_check:
        description: URL of the health check that a node must pass to hold the virtual address.
        type: str
