"""Blocks of a real HDFS. Hadoop's own client reads them, and verifies the checksums that travel with the chunks."""

import functools
import os
import re
import subprocess
from pathlib import Path
from random import randbytes

from ..rig.machines import run
from ..rig.origins import HOST
from .fleet import LENGTH, Fleet, Member, chunks_from, wait

JARS = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "smartswitch/hadoop/jars"
NAMENODE, DATANODE = "hdfs.server.namenode.NameNode", "hdfs.server.datanode.DataNode"
# A JVM starts slowly on a busy machine.
START_S = 180
SETTINGS = {
    "fs.defaultFS": f"hdfs://{HOST}:8020",
    "dfs.datanode.hostname": HOST,
    "dfs.replication": "1",
    "dfs.block.access.token.enable": "true",
    # No DNS server knows the addresses.
    "dfs.namenode.datanode.registration.ip-hostname-check": "false",
}
LOG = "log4j.rootLogger=INFO,c\nlog4j.appender.c=org.apache.log4j.ConsoleAppender\nlog4j.appender.c.layout=org.apache.log4j.SimpleLayout\n"


def java(home: Path, main: str) -> list[str]:
    flags = ["-Xmx256m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-XX:-UsePerfData", f"-Djava.io.tmpdir={home}"]
    return ["java", *flags, "-cp", f"{home}:{JARS}/*", f"org.apache.hadoop.{main}"]


@functools.cache
def start_once(home: Path) -> None:
    """Starts a NameNode and a DataNode, which end with the test's namespaces."""
    assert JARS.is_dir(), f"{JARS} is not there: run `make setup-test`"
    # No jar has these folders, and no server starts without them.
    for page in ("hdfs", "datanode"):
        (home / "webapps" / page).mkdir(parents=True)
    settings = {**SETTINGS, "hadoop.tmp.dir": home}
    properties = "".join(f"<property><name>{name}</name><value>{value}</value></property>\n" for name, value in settings.items())
    for name in ("core-site.xml", "hdfs-site.xml"):
        (home / name).write_text(f"<configuration>\n{properties}</configuration>\n")
    (home / "log4j.properties").write_text(LOG)
    run(*java(home, NAMENODE), "-format", "-nonInteractive")
    with (home / "log").open("a") as log:
        for server in (NAMENODE, DATANODE):
            subprocess.Popen(java(home, server), stdout=log, stderr=log)
    wait("the DataNode", lambda: "processReport" in (home / "log").read_text(), timeout_s=START_S)


def cached_block(fleet: Fleet, source: Member, reader: Member) -> None:
    home, path, body = fleet.folder / "hadoop", f"/block-{source.number}", randbytes(LENGTH)
    shell = java(home, "fs.FsShell")

    def read(node: Member) -> None:
        # The client runs on the third node's machine, because it would prefer a DataNode on its own.
        log = run(*fleet.nodes[2].inside, *shell, "-get", "-f", f"hdfs://{node.address}:8020{path}", home / "copy")
        # After a wrong checksum or a failed read, the client only warns, and goes to the DataNode.
        assert not re.search(rf"WARN.*{node.address}:9866", log), log
        assert (home / "copy").read_bytes() == body, f"{path} at {node}: wrong bytes"

    start_once(home)
    (home / "original").write_bytes(body)
    run(*shell, "-put", home / "original", path)
    block = max(file.name.split("_")[1] for file in home.rglob("blk_*"))
    read(source)
    fleet.wait_published(source, "/hdfs/", block, "seg=0")
    with chunks_from(source, reader):
        read(reader)
