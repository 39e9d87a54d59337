galaxy_info:
  author: SmartSwitch
  description: Prometheus that watches all nodes
  license: Apache-2.0
  min_ansible_version: "2.14"
  platforms:
    - name: Debian
      versions: [all]   # Debian 12 and 13. The ansible-lint of Debian 12 does not know the name trixie.
dependencies: []
