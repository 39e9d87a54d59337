# The hosts of the test `deployment`. $LAB is the folder of the lab.
smartswitch:
  vars:
    ansible_ssh_common_args: -F {{ lookup('env', 'LAB') }}/ssh
    ansible_pipelining: true
    ansible_python_interpreter: /usr/bin/python3
    smartswitch_package: "{{ lookup('env', 'LAB') }}/smartswitch.deb"
    smartswitch_program: "{{ lookup('env', 'LAB') }}/smartswitch"
    smartswitch_pki: "{{ lookup('env', 'LAB') }}/pki"
    smartswitch_config:
      admin: {listen: "0.0.0.0:9311", allow: [127.0.0.0/8, 10.77.0.0/24]}
      embedded: {listen: "{{ ansible_host }}:11211", clients: [10.77.0.0/24]}
      pool:
        - name: web
          listen: "{{ ansible_host }}:11212"
          clients: [10.77.0.0/24]
          coherence: fabric  # All writes pass these nodes.
          server: [{name: "10.77.0.1:11211"}, {name: "10.77.0.2:11211"}, {name: "10.77.0.3:11211"}]
      content: {listen: "{{ ansible_host }}:9340", clients: [10.77.0.0/24]}
  children:
    rack1:
      vars: {smartswitch_rack: row1/rack1}
      hosts:
        host1:
          ansible_host: 10.77.0.1
          smartswitch_id: "1"
          smartswitch_config_host:
            origin: [{name: doc, path: /usr/share/doc}]
    rack2:
      vars: {smartswitch_rack: row1/rack2}
      hosts:
        host2: {ansible_host: 10.77.0.2, smartswitch_id: "2"}
    rack3:
      vars: {smartswitch_rack: row2/rack1}
      hosts:
        host3: {ansible_host: 10.77.0.3, smartswitch_id: "3"}
monitoring:
  hosts:
    host1:
