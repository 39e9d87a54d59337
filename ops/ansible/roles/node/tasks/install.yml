# This check comes before any change, because a reboot would pick up the files. Other lines of the configuration may have secrets.
- name: Look for [dataplane] in the installed configuration
  ansible.builtin.command:
    argv: [sh, -c, '[ ! -e "$0" ] || sed -n /dataplane/p "$0"', /etc/smartswitch/node.toml]
  register: node_installed
  changed_when: false
  check_mode: false
- name: Refuse to take the switch from a rack
  ansible.builtin.fail:
    msg: "{{ node_dataplane_refusal }}"
  when: smartswitch_sections | smartswitch_loses_dataplane(node_installed.stdout) and not smartswitch_remove_dataplane | bool
  # The other hosts would get a wrong address for this node, because that of a switch follows from `dataplane`.
  any_errors_fatal: true
- name: Refuse a VIP that keepalived cannot move
  ansible.builtin.fail:
    msg: "{{ node_vip_conflict }}"
  vars:
    node_vip_conflict: "{{ smartswitch_sections | smartswitch_vip_conflict(smartswitch_virtual_address, smartswitch_virtual_interface) }}"
  when: node_vip_conflict | length > 0
- name: Check the interface
  ansible.builtin.include_tasks: check_interface.yml
  when: smartswitch_sections.dataplane.interface is defined
- name: Check the bridge
  ansible.builtin.import_tasks: check_bridge.yml
  when: smartswitch_sections.dataplane is defined and smartswitch_sections.dataplane.interface is not defined
- name: Copy the package
  ansible.builtin.copy:
    src: "{{ smartswitch_package }}"
    dest: /var/cache/smartswitch.deb
    mode: "0644"
  diff: false
  register: node_package
- name: Install the package
  ansible.builtin.apt:
    deb: /var/cache/smartswitch.deb
    allow_downgrade: true
    # The first start waits for the configuration, and update.yml upgrades one node at a time.
    policy_rc_d: 101
  # A dry run has not copied the file.
  when: not (ansible_check_mode and node_package is changed)
- name: Install nftables for interception
  ansible.builtin.apt:
    name: nftables
  when: smartswitch_sections | to_json is search('"intercept". true')
- name: Make the folder for certificates
  ansible.builtin.file:
    path: /etc/smartswitch/pki
    state: directory
    mode: "0750"
    group: smartswitch
- name: Copy certificates
  ansible.builtin.copy:
    src: "{{ item.src }}"
    dest: /etc/smartswitch/pki/{{ item.dest }}
    mode: "0640"
    group: smartswitch
  loop:
    - {src: "{{ smartswitch_pki }}/ca.crt", dest: ca.crt}
    - {src: "{{ smartswitch_certificate }}.crt", dest: node.crt}
    - {src: "{{ smartswitch_certificate }}.key", dest: node.key}
  loop_control:
    label: "{{ item.dest }}"
  # A diff would show the private key.
  diff: false
  when: not (ansible_check_mode and node_new_certificate is changed)
- name: Prepare the folders that the node writes to
  ansible.builtin.import_tasks: folders.yml
  vars:
    node_own_folders: "{{ smartswitch_sections | smartswitch_own_folders }}"
    node_shared_folders: "{{ smartswitch_sections | smartswitch_shared_folders }}"
# The bridge or the ports of a switch are not prepared yet, so a full check would refuse them. update.yml does it later.
- name: Find out whether this release can check only the text of a switch's configuration
  ansible.builtin.command: smartswitch check --help
  register: node_check_help
  changed_when: false
  when: smartswitch_sections.dataplane is defined
- name: Write the configuration
  ansible.builtin.template:
    src: node.toml.j2
    dest: /etc/smartswitch/node.toml
    mode: "0640"
    group: smartswitch
    validate: smartswitch check --config %s {{ '--text-only' if '--text-only' in node_check_help.stdout | default('') else '' }}
