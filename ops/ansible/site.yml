# Installs and updates all nodes:
#   ansible-playbook -i racks ops/ansible/site.yml
# A host that fails in the first play is left out, and the others go on. A failure in the second play stops the playbook.
- name: Install everywhere, and start what does not run
  hosts: smartswitch
  gather_facts: false
  become: true
  roles:
    - role: node

- name: Update what runs, one node after the other
  hosts: smartswitch
  gather_facts: false
  become: true
  serial: 1
  tasks:
    - name: Update the node
      ansible.builtin.include_role:
        name: node
        tasks_from: update
      # A dry run has not started a new node.
      when: node_process is not changed
    - name: Update the virtual address of its rack
      ansible.builtin.include_role:
        name: node
        tasks_from: keepalived

- name: Watch the nodes
  hosts: monitoring
  gather_facts: false
  become: true
  roles:
    - role: monitoring

- name: Check that each node serves what the inventory says
  hosts: smartswitch
  gather_facts: false
  become: true
  tasks:
    - name: Check the node
      ansible.builtin.include_role:
        name: node
        tasks_from: verify
      when: not ansible_check_mode
