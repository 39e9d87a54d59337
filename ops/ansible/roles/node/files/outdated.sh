#!/bin/sh
# Prints `binary` if the running node is not the installed binary, and `service` if it is older than one of the roles' drop-ins.
set -e
pid=$(systemctl show --property=MainPID --value smartswitch)
started=$(systemctl show --property=ActiveEnterTimestamp --timestamp=us+utc --value smartswitch)
test -e "/proc/$pid/exe"
cmp -s "/proc/$pid/exe" /usr/bin/smartswitch || echo binary
for name in folders af-xdp packet-path; do
  file=/etc/systemd/system/smartswitch.service.d/$name.conf
  if [ -e $file ] && [ -n "$(find $file -newermt "$started")" ]; then
    echo service
    break
  fi
done
