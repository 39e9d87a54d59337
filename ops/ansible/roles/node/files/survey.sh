#!/bin/sh
# Prints the CA that this host's node trusts, and the addresses in its configuration. Prints nothing if the host is in no fleet.
# The second file is that of `smartswitch init` and `join`.
for ca in /etc/smartswitch/pki/ca.crt /var/lib/smartswitch/pki/ca.crt; do
  if [ -e $ca ]; then
    sed -n '/BEGIN CERTIFICATE/,/END CERTIFICATE/p' $ca
    grep -sE '^(listen|address) = ' /etc/smartswitch/node.toml
    exit 0
  fi
done
