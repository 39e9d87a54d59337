# Installs and updates all nodes:
#   ansible-playbook -i racks ops/ansible/site.yml
- name: Install everywhere, and start what does not run
  hosts: smartswitch
  gather_facts: false
  become: true
  any_errors_fatal: true
  roles:
    - role: node

- name: Update what runs, one node after the other
  hosts: smartswitch
  gather_facts: false
  become: true
  serial: 1
  max_fail_percentage: 0
  tasks:
    - name: Update the node
      ansible.builtin.include_role:
        name: node
        tasks_from: update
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
