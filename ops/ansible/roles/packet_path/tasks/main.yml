# Prepares a host for the packet path. `ansible-playbook --check --diff` shows what would change.
- name: Refuse variables without a value
  ansible.builtin.assert:
    that: query('vars', item) != [none]
    fail_msg: "{{ item }} has no value. Give it one, or remove it."
    quiet: true
  loop: [packet_path_beside_bridge, packet_path_workers, packet_path_huge_pages]
- name: Refuse list entries without a value
  ansible.builtin.assert:
    that: none not in (query('vars', item) | first or [])
    fail_msg: "An entry of {{ item }} has no value. Give it one, or remove it."
    quiet: true
  loop: [packet_path_devices, packet_path_vm_users]
- name: Install DPDK's drivers
  ansible.builtin.apt:
    name: [librte-meta-bus, librte-meta-mempool, librte-meta-net, ethtool]
    install_recommends: false
- name: Look at the network cards that DPDK gets
  ansible.builtin.include_tasks: cards.yml
  when: packet_path_cards | length > 0
- name: Make the folder for additions to the service
  ansible.builtin.file:
    path: /etc/systemd/system/smartswitch.service.d
    state: directory
    mode: "0755"
- name: Reserve huge pages
  ansible.builtin.include_tasks: huge_pages.yml
  when: packet_path_huge_pages | int > 0 and not packet_path_beside_bridge | bool
- name: Allow AF_XDP ports
  ansible.builtin.copy:
    src: "{{ packet_path_package_sources }}/af-xdp.conf"
    dest: /etc/systemd/system/smartswitch.service.d/af-xdp.conf
    mode: "0644"
  when: packet_path_has_af_xdp
- name: Remove the capability that only AF_XDP ports need
  ansible.builtin.file:
    path: /etc/systemd/system/smartswitch.service.d/af-xdp.conf
    state: absent
  when: not packet_path_has_af_xdp
- name: Prepare cards and interfaces at each start of the node
  ansible.builtin.template:
    src: packet-path.conf.j2
    dest: /etc/systemd/system/smartswitch.service.d/packet-path.conf
    mode: "0644"
- name: List the users of the host
  ansible.builtin.getent:
    database: passwd
- name: Add the users of virtual machines and functions to the package's group for their sockets
  ansible.builtin.user:
    name: "{{ item }}"
    groups: [smartswitch-vm]
    append: true
  loop: "{{ packet_path_vm_users | select('in', ansible_facts.getent_passwd) | list }}"
  when: not ansible_check_mode
