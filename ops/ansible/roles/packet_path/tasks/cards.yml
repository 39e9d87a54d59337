# DPDK takes cards from the kernel with the driver vfio-pci, when the node starts. Only those of Mellanox stay with the kernel's driver.
- name: Look at the cards
  ansible.builtin.shell: |
    cd /sys/bus/pci/devices/{{ item }} || exit
    basename "$(readlink driver || echo none)"
    for interface in net/*; do
      [ -e "$interface" ] || continue
      ip -oneline address show "${interface#net/}" scope global
      find "$interface/" -maxdepth 1 -name 'upper_*'
    done
  loop: "{{ packet_path_cards }}"
  register: packet_path_found
  changed_when: false
  check_mode: false
- name: Refuse cards that the host uses
  ansible.builtin.assert:
    that: item.stdout_lines | length < 2
    fail_msg: "The host uses {{ item.item }}: {{ item.stdout_lines | last }}. Free it, or choose another card."
    quiet: true
  loop: "{{ packet_path_found.results }}"
  loop_control:
    label: "{{ item.item }}"
- name: Install driverctl, which changes drivers
  ansible.builtin.apt:
    name: driverctl
- name: Load vfio-pci after each boot
  ansible.builtin.copy:
    content: "vfio-pci\n"
    dest: /etc/modules-load.d/smartswitch.conf
    mode: "0644"
