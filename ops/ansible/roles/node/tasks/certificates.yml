# Certificates are made on the machine that runs Ansible, so that the key of the authority never leaves it.
- name: Survey the fleet
  ansible.builtin.import_tasks: survey.yml
- name: Make the certificate authority
  ansible.builtin.command:
    cmd: "{{ smartswitch_program }} pki init {{ smartswitch_pki | quote }}"
    creates: "{{ smartswitch_pki }}/ca.crt"
  delegate_to: localhost
  become: false
  run_once: true
- name: Explain the hidden folder of the keys
  ansible.builtin.copy:
    content: |
      # The fleet's keys are in the folder .keys, because Ansible would read visible files as inventories. Keep it secret, and back it up.
      # This empty inventory keeps Ansible from warning about a folder without one.
      all: {}
    dest: "{{ smartswitch_pki | dirname }}/README.yml"
    mode: "0644"
  delegate_to: localhost
  become: false
  run_once: true
  diff: false
  when: smartswitch_pki is search('/pki/[.]keys$')
- name: Make the node's certificate
  ansible.builtin.command:
    cmd: "{{ smartswitch_program }} pki node {{ smartswitch_pki | quote }} --id {{ smartswitch_id }}"
    creates: "{{ smartswitch_certificate }}.crt"
  delegate_to: localhost
  become: false
  register: node_new_certificate
- name: Read how long the certificate is valid
  ansible.builtin.command:
    cmd: "{{ smartswitch_program }} pki show {{ smartswitch_certificate | quote }}.crt --json"
  delegate_to: localhost
  become: false
  register: node_certificate
  changed_when: false
  check_mode: false
  when: node_new_certificate is not changed
- name: Renew the certificate
  ansible.builtin.command:
    cmd: "{{ smartswitch_program }} pki node {{ smartswitch_pki | quote }} --id {{ smartswitch_id }} --renew"
  delegate_to: localhost
  become: false
  changed_when: true
  when: node_certificate is not skipped and (node_certificate.stdout | from_json).certificates[0].days_left < smartswitch_renew_days | int
