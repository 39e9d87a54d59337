"""`make lab`: deploys `ops/ansible/switches.example`, and keeps it up for a person to try.

ops/lab/hosts 4 /usr/bin/python3 -m cluster-tests.racks.lab BINARY
"""

import shlex
import socket
import subprocess
import sys
from pathlib import Path

from . import inventory, memcached, network, stream
from .hadoop import Hadoop
from .machines import LAB, TOOLS, inside

INVITATION = rf"""
Three racks serve, and each has a client. tor1, tor2 and tor3 each have a Linux bridge and a node. Rack 4 is cabled, and has no node yet.
docs/racks.md explains these commands. Try them as root in another terminal:

  export LAB={shlex.quote(str(LAB))} PATH={shlex.quote(str(TOOLS))}:$PATH
  # Run a Hadoop job twice in rack 1 and once in rack 2, and see where its blocks came from.
  on client1 hadoop example grep /logs /first 'level=[a-z]+'
  on client1 hadoop example grep /logs /second 'level=[a-z]+'
  on client2 hadoop example grep /logs /third 'level=[a-z]+'
  on client2 hadoop fs -cat '/third/*'
  on tor1 smartswitch hdfs status
  on tor3 smartswitch where hdfs:///logs
  # Write a key in rack 2, and read it at the virtual address in rack 1.
  printf 'set greeting 0 0 5\r\nhello\r\nquit\r\n' | on client2 nc 10.0.2.254 11211
  printf 'get greeting\r\nquit\r\n' | on client1 nc {network.VIP} 11211
  # Send two log lines. This terminal shows both, because the filter only counts.
  on client1 logger --rfc3164 -d -n {network.COLLECTOR} 'all is well'
  on client1 logger --rfc3164 -d -n {network.COLLECTOR} -p user.err 'the disk is full'
  on tor1 smartswitch stream status
  # See the fleet. Its page is at http://10.77.0.1:9311/, and its alerts are at http://10.77.0.1:9090/alerts.
  on tor1 smartswitch status --all
  # Kill a node. Its rack loses no ping, and systemd starts the node again.
  on client1 ping -q -c 50 -i 0.1 {network.COLLECTOR} & on tor1 systemctl kill --signal=KILL smartswitch; wait
  # Let the filter drop lines such as the first one. No node restarts.
  sed -i 's/, count_only: true//' $LAB/hosts/racks/group_vars/smartswitch.yml
  ansible-playbook -i $LAB/hosts/racks ops/ansible/site.yml -e smartswitch_restart=false

ready: the lab stays until Ctrl-C"""


def main() -> None:
    print("lab: starting the network, HDFS and memcached", flush=True)
    network.build(racks=4)
    memcached.start_servers()
    Hadoop()
    inventory.copy_example(Path(sys.argv[1]))
    subprocess.run([*inventory.ANSIBLE, inventory.SITE], check=True)
    with inside("collector"), socket.socket(type=socket.SOCK_DGRAM) as collector:
        collector.bind(stream.ADDRESS)
        print(INVITATION, flush=True)
        while True:
            print("the collector received:", collector.recv(2048).decode(errors="replace"), flush=True)


if __name__ == "__main__":
    main()
