# Fails for each node that does not serve what the inventory says.
- name: List the nodes that still need a restart
  ansible.builtin.fail:
    msg: >-
      {{ inventory_hostname }} needs a restart for: {{ node_pending | join(', ') }}.
      {{ node_quorum.problems | join('. ') if smartswitch_restart | bool else 'Run site.yml with `-e smartswitch_restart=true` when it suits you' }}.
  when: node_pending | default([]) | length > 0
- name: Wait until all parts of the node serve
  smartswitch_wait:
    condition: serves
    timeout_s: "{{ smartswitch_timeout_s }}"
