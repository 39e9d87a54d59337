# Opens the port for other nodes in firewalld or ufw, if one of them is active: UDP for QUIC, and TCP for bulk transfers.
- name: Find the active firewall
  ansible.builtin.shell: >-
    if firewall-cmd --state >/dev/null 2>&1; then echo firewalld;
    elif grep -qsx ENABLED=yes /etc/ufw/ufw.conf && command -v ufw >/dev/null; then echo ufw; fi
  register: node_firewall
  changed_when: false
  check_mode: false
- name: Open the port in firewalld
  ansible.builtin.command: firewall-cmd {{ item[1] }} --add-port={{ smartswitch_address.split(':') | last }}/{{ item[0] }}
  loop: "{{ ['udp', 'tcp'] | product(['', '--permanent']) | list }}"
  register: node_opened
  changed_when: "'ALREADY_ENABLED' not in node_opened.stderr"
  when: node_firewall.stdout == 'firewalld'
- name: Open the port in ufw
  ansible.builtin.command: ufw allow {{ smartswitch_address.split(':') | last }}
  environment:
    LC_ALL: C
  register: node_opened
  changed_when: "'Rule added' in node_opened.stdout"
  when: node_firewall.stdout == 'ufw'
