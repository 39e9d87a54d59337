# Shares a virtual address between the nodes of a rack: see docs/deployment.md#two-nodes-in-a-rack.
# The result of grep is 0 if this role wrote the file, 1 if somebody else did, and 2 if there is none.
- name: Find out who has configured keepalived
  ansible.builtin.command: grep -qs "Written by Ansible for SmartSwitch" /etc/keepalived/keepalived.conf
  register: node_keepalived_author
  changed_when: false
  failed_when: false
  check_mode: false
- name: Give up a virtual address that the inventory no longer has
  when: smartswitch_virtual_address | length == 0 and node_keepalived_author.rc == 0
  block:
    - name: Stop keepalived
      ansible.builtin.systemd:
        name: keepalived
        enabled: false
        state: stopped
    - name: Remove its configuration
      ansible.builtin.file:
        path: /etc/keepalived/keepalived.conf
        state: absent
- name: Share the virtual address
  when: smartswitch_virtual_address | length > 0
  vars:
    node_interface: >-
      {{ node_kernel_interface if node_shares_vip else smartswitch_virtual_interface or node_subnet.stdout.split()[1] | default('') }}
    node_listeners: >-
      {{ ([smartswitch_sections.content | default({})] + smartswitch_sections.pool | default([]) + smartswitch_sections.route | default([]))
         | map(attribute='listen', default=[]) | flatten }}
  block:
    - name: Find the interface in the subnet of the virtual address
      ansible.builtin.command: ip -4 -oneline address show to {{ smartswitch_virtual_address | quote }}
      register: node_subnet
      changed_when: false
      check_mode: false
    - name: Check that the host can take the virtual address
      ansible.builtin.assert:
        that: item.holds
        fail_msg: "{{ item.remedy }}"
        quiet: true
      loop:
        - holds: "{{ node_keepalived_author.rc != 1 }}"
          remedy: This host has its own keepalived.conf. Unset smartswitch_virtual_address, and add the address to that file.
        - holds: "{{ node_interface | length > 0 }}"
          remedy: No interface is in the subnet of the virtual address. Correct its prefix length, or set smartswitch_virtual_interface.
        - holds: "{{ node_shares_vip or node_listeners | select('match', '(0.0.0.0|.::.):') | list | length > 0 }}"
          remedy: Nothing would answer at the virtual address. Let `content`, a pool or a route listen on 0.0.0.0, or make it the `vip` of a pool.
        - holds: "{{ 1 <= smartswitch_virtual_router_id | int <= 255 }}"
          remedy: Set smartswitch_virtual_router_id to a number from 1 to 255.
      loop_control:
        label: "{{ item.holds }}"
    - name: Install keepalived
      ansible.builtin.apt:
        name: [keepalived, curl]
      register: node_keepalived_package
    # There is no `validate`, because `--config-test` of keepalived 2.2.7 dies if the script's user is not root.
    - name: Configure keepalived
      ansible.builtin.template:
        src: keepalived.conf.j2
        dest: /etc/keepalived/keepalived.conf
        mode: "0644"
      register: node_keepalived_file
    # A restart would move the address. `reloaded` also starts a stopped service.
    - name: Start or reload keepalived
      ansible.builtin.systemd:
        name: keepalived
        enabled: true
        state: "{{ 'reloaded' if node_keepalived_file.changed else 'started' }}"
      when: not (ansible_check_mode and node_keepalived_package.changed)
