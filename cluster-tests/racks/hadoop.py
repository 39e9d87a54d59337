"""A stock HDFS outside the racks, a log file in it, and a MapReduce job that counts the log's levels."""

import json
import random
import shutil
from collections import Counter

from ..rig.expectations import Failure, expect, wait
from .machines import SCRATCH, TOOLS, on, run, start

COMMAND = TOOLS / "hadoop"
LOG_BYTES = 32 << 20
LINE_BYTES = 512


class Hadoop:
    def __init__(self) -> None:
        """Starts the servers, and writes /logs/monday."""
        run(TOOLS / "on", "hadoop", COMMAND, "namenode", "-format")
        start("hadoop", COMMAND, "namenode")
        start("hadoop", COMMAND, "datanode")
        self.levels: Counter[str] = Counter()
        # The NameNode proxy of each rack whose node cannot intercept.
        self.proxies: dict[int, str] = {}
        folder = SCRATCH / "logs"
        folder.mkdir()
        numbers = random.Random(1)
        with open(folder / "monday", "w") as file:
            for level in numbers.choices(["level=info", "level=warning", "level=error"], [90, 9, 1], k=LOG_BYTES // LINE_BYTES):
                self.levels[level] += 1
                file.write(f"{level} {numbers.randbytes(LINE_BYTES).hex()}"[: LINE_BYTES - 1] + "\n")
        wait("a DataNode", has_data_node, timeout_s=300, interval_s=1, tolerated=(Failure,))
        run(TOOLS / "on", "hadoop", COMMAND, "fs", "-put", folder, "/")

    def run_job(self, rack: int) -> None:
        """Runs the job on the client of a rack, and checks its result."""
        output = SCRATCH / "levels"
        logs = f"hdfs://{self.proxies[rack]}/logs" if rack in self.proxies else "/logs"
        # The example exits with 0 even if its first stage fails.
        log = on(f"client{rack}", f"'{COMMAND}' example grep {logs} 'file://{output}' 'level=[a-z]+' 2>&1")
        counted = {level: int(count) for count, level in map(str.split, (output / "part-r-00000").read_text().splitlines())}
        shutil.rmtree(output)
        expect(counted == self.levels, f"{log}\nthe job has counted {counted} in place of {self.levels}")


def has_data_node() -> bool:
    state = on("hadoop", "curl -fsS 'http://127.0.0.1:9870/jmx?qry=Hadoop:service=NameNode,name=FSNamesystemState'")
    return any(bean["CapacityTotal"] > 0 for bean in json.loads(state)["beans"])
