"""The figures of the chart. Each is a ratio to the usual way without a node, and above 1 is better."""

from __future__ import annotations

from dataclasses import dataclass

from .figure import Figure
from .results import Table, is_saved

PAPER_GAIN = 8
# The forms of the packet path, and what each needs in the configuration.
FORMS = {
    "at an interface": "vip, interface",
    "beside a bridge": "vip, bridge",
    "on one port": "vip, one port of DPDK",
    "as the switch": "vip, ports of DPDK",
}


@dataclass
class Bar:
    label: str
    ratio: Figure
    # The settings of the measurement beyond the defaults, except for addresses.
    settings: str = ""
    is_paper: bool = False


@dataclass
class Group:
    title: str
    bars: list[Bar]


def groups() -> list[Group]:
    """Returns the groups that have bars. Groups and bars with default settings come before those that need more."""
    every = [memcached_over_tcp(), kafka(), hadoop(), files(), limited_hits(), private_bucket(), memcached_over_udp()]
    return [group for group in every if group.bars]


def summary(label: str, unit: str, workloads: list[Figure], settings: str = "") -> Bar:
    """Returns one bar for several workloads, which its label counts."""
    return Bar(f"{label} ({len(workloads)} {unit})", Figure.median_of(workloads), settings)


def memcached_over_tcp() -> Group:
    proxy = Table("memcached-proxy", "Requests per CPU-second of the middle box")

    def gains(arm: str) -> list[Figure]:
        return [row.figure(arm, offset=1) for row in proxy.rows]

    dpdk = Table("memswitch-box-cpu", "cold key over TCP").row("the node on one port")
    bars = [
        summary("without the cache, cold keys", "workloads", gains("default, cold keys"), "hash"),
        summary("without the cache, hot keys", "workloads", gains("default, hot keys"), "hash"),
        summary("with the cache, hot keys", "workloads", gains("cache, hot keys"), "hash, coherence, cache, hot_threshold = 2"),
        summary("four racks cache one pool, with writes", "workloads", four_racks(), "coherence, threads = 1"),
        Bar("cold keys through a port of DPDK", dpdk.figure("gain without pipelining"), FORMS["on one port"]),
    ]
    return Group("memcached over TCP: requests for the same CPU time, against twemproxy", bars)


def four_racks() -> list[Figure]:
    """Returns the gain of four nodes with `coherence = "fabric"` over four twemproxies, for each workload."""
    racks = Table("memcached-racks")
    nodes = "4 nodes"
    loads = [row.cells[0].removesuffix(nodes) for row in racks.rows if row.cells[0].endswith(nodes)]

    def cpu_time(load: str, proxies: str) -> Figure:
        return racks.row(load + proxies).figure("CPU us/request, all proxies")

    return [cpu_time(load, "4 twemproxies") / cpu_time(load, nodes) for load in loads]


def hadoop() -> Group:
    job = Table("hdfs-job")
    direct = job.row("DataNode").figure("seconds")
    queries = Table("hdfs-tables", "Seconds").rows
    bars = [
        Bar("a job that the uplink limits, second run", direct / job.row("node", "2").figure("seconds"), "disk"),
        Bar("its first run", direct / job.row("node", "1").figure("seconds"), "disk"),
        summary("Parquet, second read", "queries", [query.figure("second / direct").inverse() for query in queries], "memory"),
        summary("Parquet, first read", "queries", [query.figure("first / direct").inverse() for query in queries], "memory"),
    ]
    return Group("Hadoop: speed, against direct access to another rack", bars)


def private_bucket() -> Group:
    table = Table("buckets")
    settings = "disk, kind, permission_folders"

    def speeds(path: str) -> list[Figure]:
        return [row.figure("times the direct time").inverse() for row in table.rows if row.cells[1] == path]

    bars = [
        summary("second run", "readers", speeds("second run"), settings),
        summary("then in another rack", "readers", speeds("then at the other node"), "the same"),
        summary("first run", "readers", speeds("first run"), "the same"),
    ]
    return Group("A private bucket 25 ms away: speed, against direct access", bars)


def kafka() -> Group:
    relative = Table("stream-kafka", "Relative to direct access")
    replay = Table("stream-loads").row("a replay from a broker 70 ms away, MB/s")
    bars = [
        Bar("ten consumers behind one uplink", relative.row("speed of 10 consumers").figure("ratio")),
        Bar("one consumer", relative.row("speed of 1 consumer").figure("ratio")),
        Bar("one consumer replays from a broker 70 ms away", replay.figure("of direct")),
    ]
    return Group("Kafka: speed, against direct access to another rack", bars)


def files() -> Group:
    # Only this link has all jobs.
    jobs = [row for row in Table("jobs").rows if row.cells[1] == "10 MB/s"]
    job_settings = "disk, kind, links, honor_max_age, remember_s"
    image = Table("fabric-image").row("1 Gbit/s, 20 ms", "SmartSwitch")
    large = Table("fabric-bytes")
    small = Table("fabric-small")
    speed = "speed relative to nginx"
    fleet = "SmartSwitch, sum of three nodes"
    settings = "memory, disk, honor_max_age"

    def job_speeds(nginx: str, node: str) -> list[Figure]:
        return [job.figure(nginx) / job.figure(node) for job in jobs]

    bars = [
        Bar("4 KB from memory, if both revalidate each read", small.row("hit, revalidated", "SmartSwitch").figure(speed), "memory, disk"),
        *disk_image(),
        *large_crowd(),
        summary("a download that another rack has", "clients", job_speeds("nginx cold", "node from a peer"), job_settings),
        summary("the fleet's first download", "clients", job_speeds("nginx cold", "node cold"), "the same"),
        summary("a repeated download", "clients", job_speeds("nginx warm", "node warm"), "the same"),
        Bar("three racks pull an image over 1 Gbit/s", image.figure(speed), "memory, disk, kind"),
        Bar("900 KiB from memory", large.row("hit of 900 KiB").figure("GB/s", offset=2), settings),
        Bar("a large file from disk, with one reader", large.row("large file from disk").figure("GB/s", offset=2), "the same"),
        Bar("4 KB from memory, in a fleet", small.row("hit", fleet).figure(speed), "the same"),
        Bar("a first read of 4 KB from a near origin, in a fleet", small.row("first read", fleet).figure(speed), "the same"),
    ]
    return Group("Files over HTTP: speed, against an nginx cache in each rack", bars)


def disk_image() -> list[Bar]:
    if not is_saved("fabric-disk-image"):
        return []
    table = Table("fabric-disk-image")
    nginx = table.row("nginx with slices", "first").figure("seconds")
    revalidating = table.row("node without honor_max_age", "first").figure("seconds")
    return [
        Bar("qemu-img's first read, against nginx with slices", nginx / revalidating, "disk"),
        Bar("the same, if the node trusts lifetimes", nginx / table.row("node", "first").figure("seconds"), "disk, honor_max_age"),
    ]


def large_crowd() -> list[Bar]:
    if not is_saved("fabric-crowd-large"):
        return []
    table = Table("fabric-crowd-large")
    # The last rows have the largest file.
    size = table.rows[-1].cells[0]
    nginx, node = (table.row(size, "curl", cache).figure("last rack, seconds") for cache in ["nginx", "node"])
    return [Bar(f"four racks download {size} at once", nginx / node, "memory, disk, honor_max_age")]


def limited_hits() -> Group:
    title = "Cached files under a memory limit of 1 GiB: speed, against nginx"
    if not is_saved("fabric-hits"):
        return Group(title, [])
    rows = Table("fabric-hits").rows
    plain = [row for row in rows if row.cells[1] == "plain"]
    with_tls = [row for row in rows if row.cells[1] == "TLS"]
    settings = "disk, honor_max_age"
    bars = [
        *(Bar(f"{row.cells[0]}, {row.cells[2]} readers", row.figure("speed ratio"), settings) for row in plain),
        summary("these, as bytes for the same CPU time", "workloads", [row.figure("CPU ratio").inverse() for row in plain], settings),
        summary("speed with TLS", "workloads", [row.figure("speed ratio") for row in with_tls], f"{settings}, tls"),
        summary("with TLS, bytes for the same CPU time", "workloads", [row.figure("CPU ratio").inverse() for row in with_tls], "the same"),
    ]
    return Group(title, bars)


def memcached_over_udp() -> Group:
    cold = Table("memswitch-box-cpu", "cold key over UDP")
    bars = [Bar("the paper's switch, as throughput", Figure.exact(PAPER_GAIN), is_paper=True)]
    for form, settings in FORMS.items():
        bars.append(Bar(f"a node {form}", cold.row(f"the node {form}").figure("gain without pipelining"), settings))
    pipelined = cold.row("the node beside a bridge").figure("gain with pipelining")
    bars.append(Bar("beside a bridge, if twemproxy's clients pipeline", pipelined, FORMS["beside a bridge"]))
    return Group("The paper's comparison, which needs UDP clients: cold gets for the same CPU time, against twemproxy over TCP", bars)
