# meta/argument_specs.yml describes these variables.
monitoring_alertmanagers: []
