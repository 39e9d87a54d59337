# The service's sandbox makes all folders read-only, except for /var/lib/smartswitch and /run/smartswitch.
- name: Give the node its folders for data and caches
  ansible.builtin.file:
    path: "{{ item }}"
    state: directory
    owner: smartswitch
    group: smartswitch
    mode: u=rwx,go-rw
  loop: "{{ node_own_folders }}"
# An existing folder keeps its owner, because other programs may use it.
- name: Make the missing folders for its sockets and other files
  ansible.builtin.command:
    argv: [install, --directory, --owner=smartswitch, --group=smartswitch, "{{ item }}"]
    creates: "{{ item }}"
  loop: "{{ node_shared_folders }}"
- name: Open the sandbox for these folders
  when: (node_own_folders + node_shared_folders) | length > 0
  block:
    - name: Make the folder for drop-ins
      ansible.builtin.file:
        path: "{{ node_drop_ins }}"
        state: directory
        mode: "0755"
    - name: Let the service write to the folders
      ansible.builtin.template:
        src: folders.conf.j2
        dest: "{{ node_drop_ins }}/folders.conf"
        mode: "0644"
- name: Close the sandbox if there are no such folders
  ansible.builtin.file:
    path: "{{ node_drop_ins }}/folders.conf"
    state: absent
  when: (node_own_folders + node_shared_folders) | length == 0
