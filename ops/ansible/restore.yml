# Starts a new directory from a backup. The nodes must be new, or their data deleted:
#   ansible smartswitch -i racks --become -m shell -a 'systemctl stop smartswitch; rm -rf /var/lib/smartswitch/directory'
#   ansible-playbook -i racks ops/ansible/restore.yml -e backup=monday.backup
- name: Install everywhere, and start nothing
  hosts: smartswitch
  gather_facts: false
  become: true
  any_errors_fatal: true
  tasks:
    - name: Check the options
      ansible.builtin.assert:
        that: backup is defined
        fail_msg: "Name the file, as in `-e backup=monday.backup`."
        quiet: true
    - name: Look for data
      ansible.builtin.stat:
        path: "{{ node_data }}/directory"
      register: data
    - name: Refuse to replace data
      ansible.builtin.assert:
        that: not data.stat.exists
        fail_msg: This node has a directory. The beginning of restore.yml shows how to delete it on all nodes.
        quiet: true
    - name: Make certificates
      ansible.builtin.import_role:
        name: node
        tasks_from: certificates
    - name: Install and configure
      ansible.builtin.include_role:
        name: node
        tasks_from: install

- name: Restore the first node
  hosts: smartswitch[0]
  gather_facts: false
  become: true
  tasks:
    - name: Make the folder for data
      ansible.builtin.file:
        path: /var/lib/smartswitch
        state: directory
        owner: smartswitch
        group: smartswitch
        mode: "0700"
    - name: Copy the backup
      ansible.builtin.copy:
        src: "{{ backup if backup is abs else lookup('env', 'PWD') ~ '/' ~ backup }}"
        dest: /var/lib/smartswitch/backup
        owner: smartswitch
        mode: "0600"
    - name: Make data of it
      ansible.builtin.command:
        cmd: >-
          runuser -u smartswitch --
          smartswitch directory restore /var/lib/smartswitch/backup --config /etc/smartswitch/node.toml --data {{ node_data | quote }}
        creates: "{{ node_data }}/directory"
    - name: Remove the copy
      ansible.builtin.file:
        path: /var/lib/smartswitch/backup
        state: absent
    - name: Start the node
      ansible.builtin.import_role:
        name: node

- name: Start the others, which join it
  ansible.builtin.import_playbook: site.yml
