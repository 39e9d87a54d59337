# Saves the directory to a file on this machine, while it serves.
#   ansible-playbook -i racks ops/ansible/backup.yml -e backup=monday.backup
- name: Save the directory
  hosts: smartswitch[0]
  gather_facts: false
  become: true
  tasks:
    - name: Check the options
      ansible.builtin.assert:
        that: backup is defined
        fail_msg: "Name the file, as in `-e backup=monday.backup`."
        quiet: true
    - name: Remove the rest of an interrupted backup
      ansible.builtin.file:
        path: "/var/cache/smartswitch.{{ item }}"
        state: absent
      loop: [backup, backup.part]
      changed_when: false
    - name: Save all shards
      ansible.builtin.command: smartswitch directory backup /var/cache/smartswitch.backup
      changed_when: true
    - name: Fetch the file
      ansible.builtin.fetch:
        src: /var/cache/smartswitch.backup
        dest: "{{ backup if backup is abs else lookup('env', 'PWD') ~ '/' ~ backup }}"
        flat: true
      register: fetched
    - name: Close the file to other users
      ansible.builtin.file:
        path: "{{ fetched.dest }}"
        mode: "0600"
      delegate_to: localhost
      become: false
      when: not ansible_check_mode
    - name: Remove it from the node
      ansible.builtin.file:
        path: /var/cache/smartswitch.backup
        state: absent
      changed_when: false
