argument_specs:
  main:
    short_description: Prometheus that watches all nodes
    options:
      monitoring_alertmanagers:
        description: Addresses of Alertmanagers, such as 10.0.0.5:9093. They send the alerts to people.
        type: list
