# Members of bonds that are written as a device, such as net_bonding0,mode=4,member=0000:03:00.0,member=0000:03:00.1.
# Before DPDK 23.11, the argument is `slave`.
packet_path_members: "{{ packet_path_devices | select('match', 'net_bonding') | map('regex_findall', ',(?:member|slave)=([^,]+)') | flatten }}"
# Full PCI addresses of the network cards. All other devices begin with "net_".
packet_path_cards: >-
  {{ ((packet_path_devices or []) + packet_path_members) | reject('match', 'net_') | map('split', ',') | map('first') | map('lower')
     | map('regex_replace', '^(?=[0-9a-f]{2}:)', '0000:') | list }}
# A node with `interface` or `bridge` makes an AF_XDP port of its own.
packet_path_has_af_xdp: "{{ packet_path_beside_bridge | bool or packet_path_devices | select('match', 'net_af_xdp') | list | length > 0 }}"
# The size of the pool of 2 MiB pages. `vm.nr_hugepages` counts pages of the default size, which may be 1 GiB.
packet_path_pool: /sys/kernel/mm/hugepages/hugepages-2048kB/nr_hugepages
# The role copies the drop-in from the package's sources, so that a dry run works on a host without the package.
packet_path_package_sources: "{{ role_path }}/../../../package"
