# Prometheus that watches all nodes, with alerts. For a Prometheus that also watches something else, see docs/deployment.md.
- name: Refuse list entries without a value
  ansible.builtin.assert:
    that: none not in (monitoring_alertmanagers or [])
    fail_msg: An entry of monitoring_alertmanagers has no value. Give it one, or remove it.
    quiet: true
- name: Install Prometheus
  ansible.builtin.apt:
    name: prometheus
    install_recommends: false
- name: Write the alerts
  ansible.builtin.copy:
    src: "{{ role_path }}/../../../monitoring/rules.yml"
    dest: /etc/prometheus/smartswitch.yml
    mode: "0644"
    validate: promtool check rules %s
- name: List the nodes
  ansible.builtin.template:
    src: prometheus.yml.j2
    dest: /etc/prometheus/prometheus.yml
    mode: "0644"
    validate: promtool check config %s
- name: Start Prometheus, or let it read its files again
  ansible.builtin.systemd:
    name: prometheus
    enabled: true
    state: reloaded
  changed_when: false
  when: not ansible_check_mode
