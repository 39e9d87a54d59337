"""The figures of the chart. Each is a ratio to the usual way without a node, and above 1 is better."""

from __future__ import annotations

from dataclasses import dataclass

from .results import Table

PAPER_GAIN = 8
FORMS = ["at an interface", "beside a bridge", "on one port", "as the switch"]


@dataclass
class Bar:
    label: str
    ratio: float
    is_paper: bool = False


@dataclass
class Group:
    title: str
    bars: list[Bar]


def groups() -> list[Group]:
    return [memcached_over_udp(), memcached_over_tcp(), hot_keys(), hadoop(), kafka(), files()]


def memcached_over_udp() -> Group:
    cold = Table("memswitch-box-cpu", "cold key over UDP")
    bars = [
        Bar("the paper's switch, as throughput", PAPER_GAIN, is_paper=True),
        *gains(cold),
        Bar("beside a bridge, if twemproxy's clients pipeline", cold.figure("gain with pipelining", "the node beside a bridge")),
    ]
    return Group("Cold memcached keys over UDP: gets for the same CPU time, against twemproxy", bars)


def memcached_over_tcp() -> Group:
    cold = Table("memswitch-box-cpu", "cold key over TCP")
    return Group("Cold memcached keys over TCP: gets for the same CPU time, against twemproxy", gains(cold))


def gains(table: Table) -> list[Bar]:
    return [Bar(f"a node {form}", table.figure("gain without pipelining", f"the node {form}")) for form in FORMS]


def hot_keys() -> Group:
    flood = Table("memswitch-flood")
    proxy = Table("memcached-proxy", "over all points")
    bars = [
        Bar("UDP, answered by XDP, against pipelined gets", flood.figure("of twemproxy for each core", "hit, 32 B values")),
        Bar("TCP, the median of all workloads", proxy.figure("median", "SmartSwitch, hit")),
        Bar("TCP without the cache, the worst workload", proxy.figure("least", "SmartSwitch, miss")),
    ]
    return Group("Hot memcached keys: gets for the same CPU time, against twemproxy", bars)


def hadoop() -> Group:
    job = Table("hdfs-job")
    parquet = Table("hdfs-tables", "Seconds")
    columns = "2 of 16 columns, 2 files of 105 MB"
    bars = [
        Bar("a job that the uplink limits, second run", job.figure("seconds", "DataNode", "2") / job.figure("seconds", "node", "2")),
        Bar("its first run", job.figure("seconds", "DataNode", "1") / job.figure("seconds", "node", "1")),
        Bar("two columns of large Parquet files, second read", 1 / parquet.figure("second / direct", columns)),
        Bar("their first read", 1 / parquet.figure("first / direct", columns)),
    ]
    return Group("Hadoop: speed, against direct access to another rack", bars)


def kafka() -> Group:
    relative = Table("stream-kafka", "Relative to direct access")
    bars = [
        Bar("ten consumers behind one uplink", relative.figure(1, "speed of 10 consumers")),
        Bar("one consumer", relative.figure(1, "speed of 1 consumer")),
    ]
    return Group("Kafka: speed, against direct access to another rack", bars)


def files() -> Group:
    jobs = Table("jobs")
    download = ("curl: a file of 256 MiB", "10 MB/s")
    image = Table("fabric-image")
    large = Table("fabric-bytes")
    large_speed = large.index_after("GB/s", 2)
    small = Table("fabric-small")
    speed = "speed relative to nginx"
    lone = "SmartSwitch, lone node"
    bars = [
        Bar("a first download, at 10 MB/s for each connection", jobs.figure("nginx cold", *download) / jobs.figure("node cold", *download)),
        Bar("three racks pull an image over 1 Gbit/s", image.figure(speed, "1 Gbit/s, 20 ms", "SmartSwitch")),
        Bar("900 KiB from memory", large.figure(large_speed, "hit of 900 KiB")),
        Bar("4 KB from memory", small.figure(speed, "hit", lone)),
        Bar("a large file from disk", large.figure(large_speed, "large file from disk")),
        Bar("a first read of 4 KB from a near origin", small.figure(speed, "first read", lone)),
    ]
    return Group("Files over HTTP: speed, against an nginx cache", bars)
