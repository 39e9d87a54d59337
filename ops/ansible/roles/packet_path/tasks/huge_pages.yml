- name: Reserve huge pages at each start of the node, unless the host has enough
  ansible.builtin.copy:
    content: |
      # Written by Ansible.
      [Service]
      ExecStartPre=+-/bin/sh -c 'test $$(cat {{ packet_path_pool }}) -ge {{ packet_path_huge_pages | int }} || \
        echo {{ packet_path_huge_pages | int }} >{{ packet_path_pool }}'
    dest: /etc/systemd/system/smartswitch.service.d/huge-pages.conf
    mode: "0644"
- name: Read how many there are
  ansible.builtin.command: cat {{ packet_path_pool }}
  register: packet_path_reserved
  changed_when: false
  check_mode: false
- name: Reserve them now
  ansible.builtin.shell: echo {{ packet_path_huge_pages | int }} >{{ packet_path_pool }}
  changed_when: true
  when: packet_path_reserved.stdout | int < packet_path_huge_pages | int
