# meta/argument_specs.yml describes these variables.
packet_path_devices: []
packet_path_beside_bridge: false
packet_path_workers: 1
packet_path_huge_pages: 512
packet_path_vm_users: [libvirt-qemu]
