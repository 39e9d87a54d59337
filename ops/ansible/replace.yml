# Puts a new node in the place of one that is gone for good. First give the host a new id in the inventory, or replace it by another host.
#   ansible-playbook -i racks ops/ansible/replace.yml -e old=3 -e new=4
- name: Start the new node
  hosts: smartswitch
  gather_facts: false
  become: true
  tasks:
    - name: Check the ids
      ansible.builtin.assert:
        that:
          - old is defined and new is defined
          - new | string in ids
          - old | string not in ids
        fail_msg: "Give the ids as in `-e old=3 -e new=4`. The inventory must have the new id, and not the old one. It has {{ ids | join(', ') }}."
        quiet: true
      vars:
        ids: "{{ groups.smartswitch | map('extract', hostvars, 'smartswitch_id') | map('string') | list }}"
      run_once: true
    - name: Install and start
      ansible.builtin.include_role:
        name: node
    - name: Give the new node the place of the old one
      ansible.builtin.command: smartswitch directory add-node {{ new }} --replace {{ old }}
      register: replaced
      until: replaced.rc == 0 or 'does not know node' in replaced.stderr
      retries: 30
      delay: 1
      changed_when: replaced.rc == 0
      failed_when: replaced.rc != 0 and 'does not know node' not in replaced.stderr
      when: smartswitch_id | string == new | string
    # An earlier run may have removed the old node, or it has expired. But if another node is dead, the id is probably wrong.
    - name: Go on without the old node
      when: replaced.rc | default(0) != 0
      block:
        - name: Check that no other node is dead
          ansible.builtin.command: smartswitch directory members --json
          register: members
          changed_when: false
          failed_when: members.rc != 0 or members.stdout | from_json | rejectattr('node') | list | length > 0
        - name: Add the new node
          ansible.builtin.command: smartswitch directory add-node {{ new }}
          register: added
          until: added.rc == 0
          retries: 30
          delay: 1
          changed_when: true

- name: Update all nodes
  ansible.builtin.import_playbook: site.yml
