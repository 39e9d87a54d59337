"""Mocks of the public hosts, under their real names. Each peculiarity of a host stands in its mock, with its source.

A mock that names no source follows only the protocol that its client needs. Hosts below `.example` stand for an operator's own servers.
"""

from . import checksums, files, hub, packages, pytorch, registries

HOSTS = checksums.HOSTS | files.HOSTS | hub.HOSTS | packages.HOSTS | pytorch.HOSTS | registries.HOSTS
# Anonymous clients of Docker Hub fetch their own tokens. The firewall blocks all other hosts.
OPEN_TO_CLIENTS = {"auth.docker.io"}
