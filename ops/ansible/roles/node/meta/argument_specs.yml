argument_specs:
  main:
    short_description: A SmartSwitch node as a service
    options:
      smartswitch_id:
        description: Id of the node, in hexadecimal digits. Each id is used once, also after a node is gone.
        type: str
        required: true
      smartswitch_rack:
        description: Rack of the node, such as row1/rack1. Copies are spread over racks.
        type: str
        required: true
      smartswitch_gateway:
        description: Router through which a node that is the switch of its rack reaches other racks.
        type: str
