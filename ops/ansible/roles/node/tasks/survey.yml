# Checks the host's variables, and finds out what the fleet already has: its CA, and the addresses of its nodes.
- name: Refuse variables without a value
  ansible.builtin.fail:
    msg: "{{ node_empty_variables | join(' ') }}"
  vars:
    node_options: >-
      {{ query('file', role_path ~ '/meta/argument_specs.yml', role_path ~ '/../packet_path/meta/argument_specs.yml')
         | map('from_yaml') | map(attribute='argument_specs.main.options') | combine }}
    # The defaults of the role packet_path are not loaded yet.
    node_names: "{{ query('varnames', '^(smartswitch|packet_path)_') | select('in', node_options) | list }}"
    node_empty_variables: "{{ dict(node_names | zip(query('vars', *node_names))) | smartswitch_empty_variables(node_options) }}"
  when: node_empty_variables | length > 0
- name: Read the host's CA and addresses
  ansible.builtin.command:
    argv: [sh, -c, "{{ lookup('file', 'survey.sh') }}"]
  register: node_survey
  changed_when: false
  check_mode: false
# With `--limit`, all hosts of the play may be new although the fleet is not.
- name: Read those of a few hosts outside the play
  ansible.builtin.command:
    argv: [sh, -c, "{{ lookup('file', 'survey.sh') }}"]
  loop: "{{ (groups.smartswitch | reject('in', ansible_play_hosts_all) | list)[:5] }}"
  when: ansible_play_batch | map('extract', hostvars, ['node_survey', 'stdout']) | select | list | length == 0
  delegate_to: "{{ item }}"
  run_once: true
  ignore_unreachable: true
  register: node_survey_outside
  changed_when: false
  check_mode: false
- name: Draw conclusions for the fleet
  run_once: true
  vars:
    # The output of survey.sh for each host that has answered.
    node_answers: >-
      {{ dict(ansible_play_batch | zip(ansible_play_batch | map('extract', hostvars, ['node_survey', 'stdout'])))
         | combine(node_survey_outside.results | default([]) | selectattr('stdout', 'defined') | list | items2dict('item', 'stdout')) }}
    node_local_ca: "{{ lookup('file', smartswitch_pki ~ '/ca.crt') if (smartswitch_pki ~ '/ca.crt') is file else '' }}"
    node_hosts_with_other_ca: >-
      {% for host, answer in node_answers.items() if answer | smartswitch_certificates is not subset(node_local_ca | smartswitch_certificates) %}
      {{ host }}{% endfor %}
  block:
    - name: Refuse to replace the fleet's CA
      ansible.builtin.fail:
        msg: >-
          These hosts trust a CA that is not in {{ smartswitch_pki }}/ca.crt:{{ node_hosts_with_other_ca }}.
          Copy the fleet's keys to that folder, or name their folder in smartswitch_pki.
          To change the CA on purpose, see docs/certificates.md#replace-the-ca.
      when: node_hosts_with_other_ca | default('', true) | trim | length > 0
    - name: Refuse to make a CA while the fleet may have one
      ansible.builtin.fail:
        msg: >-
          {{ smartswitch_pki }} has no CA, and the fleet's first host, {{ groups.smartswitch[0] }}, does not answer.
          Copy the fleet's keys to that folder. For a new fleet, put a host that answers first in the inventory.
      when: node_local_ca | length == 0 and groups.smartswitch[0] not in node_answers
    - name: Choose the address of each node
      ansible.builtin.set_fact:
        node_addresses: >-
          {{ dict(groups.smartswitch
                  | zip(groups.smartswitch | map('extract', hostvars) | map('smartswitch_fabric_address', node_answers.values() | join))) }}
