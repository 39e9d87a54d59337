"""The manifests that values produce, and the values that the chart refuses."""

import json
import re
import subprocess
import tempfile
import textwrap
import tomllib
import unittest
from pathlib import Path

CHART = Path(__file__).resolve().parents[2] / "ops/helm"
ONLY_IMAGE = "--set=image=registry.example/smartswitch:1"
ALL_VALUES = f"--values={CHART}/ci/all-values.yaml"

# Wrong values, and a text that the refusal must have.
REFUSALS = {
    "image=": "`image` is required",
    "image=https://registry.example/smartswitch": "image",
    "registrys={a.example}": "registrys",
    "registries={https://a.example}": "registries",
    "registries={*}": "registries",
    "clients={10.0.0.0/33}": "clients",
    "ports.http=80": "http",
    "ports.http=9311": "a port twice",
    "cache.capacity=100MiB": "capacity",
    "cache.parentDir=/var/../etc": "parentDir",
    "cache.resources.limits.memory=1GiB": "memory",
    "containerd.configPath=/etc/containerd/certs.d:/etc/docker/certs.d": "configPath",
    "origins.hub.kind=huggingface": "url",
    "origins.hub.url=https://a.example,origins.hub.kind=hub": "kind",
    "origins.hub.url=https://a.example,origins.hub.port=9340": "a port twice",
    "startupTaint.timeoutSeconds=0": "timeoutSeconds",
    "serviceMonitor.interval=30": "interval",
    "serviceMonitor.interval=30s1m": "interval",
}
# For each unit, the least number that a node accepts as `capacity`, and as `bandwidth`. `None` stands for a number without quotes.
LEAST_SIZES = {
    None: (1 << 30, 1 << 20),
    "B": (1 << 30, 1 << 20),
    "kb": (1073742, 1049),
    " KiB": (1 << 20, 1024),
    "M": (1024, 1),
    "MB": (1074, 2),
    "GB": (2, 1),
    "GiB": (1, 1),
    "TB": (1, 1),
}


def helm(command: str, *options: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(["helm", command, CHART, "--kube-version=1.34.0", *options], capture_output=True, text=True, check=False)


def render(*options: str) -> str:
    result = helm("template", "--name-template=smartswitch", *options)
    assert result.returncode == 0, result.stderr
    return result.stdout


def sizes(capacity: int, bandwidth: int, unit: str | None) -> str:
    """Returns the option that sets the cache's capacity, and an origin's bandwidth."""

    def size(number: int) -> str:
        return json.dumps(number if unit is None else f"{number}{unit}")

    return f'--set-json=cache.capacity={size(capacity)},origins.web={{"url": "https://a.example/", "bandwidth": {size(bandwidth)}}}'


def configurations(manifests: str) -> list[str]:
    """Returns the node.toml of the caches, and that of the directory."""
    cache, directory = re.findall(r"node\.toml: \|\n((?: {4}.*\n|\n)+)", manifests)
    return [textwrap.dedent(cache), textwrap.dedent(directory)]


class Manifests(unittest.TestCase):
    def test_lint(self) -> None:
        for values in ONLY_IMAGE, ALL_VALUES:
            result = helm("lint", "--strict", values)
            self.assertEqual(result.returncode, 0, result.stdout)

    def test_defaults_mirror_public_registries_without_cluster_rights(self) -> None:
        manifests = render(ONLY_IMAGE)
        cache, _ = map(tomllib.loads, configurations(manifests))
        [origin] = cache["origin"]
        self.assertIn("docker.io", origin["registries"])
        self.assertNotIn("honor_max_age", origin)
        self.assertFalse(cache["directory"]["accept_shards"])
        self.assertGreater(cache["content"]["keep_free_percent"], 15)
        self.assertNotIn("ClusterRole", manifests)

    def test_only_public_registries_honor_max_age(self) -> None:
        cache, _ = map(tomllib.loads, configurations(render(ONLY_IMAGE, "--set=honorMaxAge=true,registries={private.example}")))
        self.assertEqual([origin["name"] for origin in cache["origin"] if origin.get("honor_max_age")], ["public-registries"])

    def test_options_add_and_remove_objects(self) -> None:
        manifests = render(ALL_VALUES, "--set=containerd.enabled=false")
        self.assertIn("kind: ServiceMonitor", manifests)
        self.assertNotIn("kind: Secret", manifests)
        self.assertNotIn("/etc/cri/hosts", manifests)

    def test_text_and_numbers_reach_the_configuration_unchanged(self) -> None:
        origin = {"url": "https://a.example/?a=1&b={{c}}", "drop_headers": ['a: "\\\n[node]'], "grace_s": 604800}
        cache, _ = configurations(render(ONLY_IMAGE, f"--set-json=origins.web={json.dumps(origin)}"))
        self.assertEqual(tomllib.loads(cache)["origin"][-1], {"name": "web", **origin})

    def test_a_size_has_the_nodes_minimum_in_each_unit(self) -> None:
        for unit, (capacity, bandwidth) in LEAST_SIZES.items():
            with self.subTest(unit):
                render(ONLY_IMAGE, sizes(capacity, bandwidth, unit))
                self.assertIn("capacity` must be at least", helm("template", ONLY_IMAGE, sizes(capacity - 1, bandwidth, unit)).stderr)
                self.assertIn("bandwidth` must be at least", helm("template", ONLY_IMAGE, sizes(capacity, bandwidth - 1, unit)).stderr)

    def test_values_may_be_spelled_as_kubernetes_and_prometheus_do(self) -> None:
        values = "cache.capacity=200Gi,cache.resources.limits.memory=512e6,cache.resources.requests.cpu=.5,serviceMonitor.interval=1m30s"
        self.assertIn('capacity = "200GiB"', render(ONLY_IMAGE, f"--set={values}"))

    def test_the_own_registry_is_exempt_unless_it_is_listed(self) -> None:
        for values, exempt in {
            "image=team/smartswitch:1": "docker.io",
            "image=a.example:5000/smartswitch,registries={a.example}": "a.example:5000",
            "image=a.b.example/smartswitch,registries={*.b.example}": "",
            "image=a.example/smartswitch,origins.a.kind=registry,origins.a.url=https://user:secret@a.example/": "",
        }.items():
            self.assertEqual(re.findall(r'name: EXEMPT, value: "(.*)"', render(f"--set={values}")), [exempt], values)

    def test_only_a_pattern_needs_the_default_folder(self) -> None:
        def folders(*options: str) -> list[str]:
            [names] = re.findall(r'name: MIRRORED, value: "(.*)"', render(ONLY_IMAGE, *options))
            return names.split()

        self.assertIn("docker.io", folders())
        self.assertNotIn("_default", folders())
        for values, expected in [
            ({"registries": ["a.example:5000", "b.example:443"]}, ["a.example:5000", "b.example", "b.example:443"]),
            ({"registries": ["*.a.example"]}, ["_default"]),
            ({"publicRegistries": ["registry.example", "quay.io"]}, ["quay.io"]),
            ({"registries": ["registry.example"]}, ["registry.example"]),
            ({"origins": {"a": {"kind": "registry", "url": "https://me:${PASSWORD}@A.example/"}}}, ["a.example"]),
            ({"origins": {"a": {"kind": "registry", "url": "https://registry-1.docker.io"}}}, ["docker.io", "registry-1.docker.io"]),
            ({"origins": {"a": {"kind": "registry", "url": "https://${HOST}/"}}}, ["_default"]),
            ({"origins": {"a": {"kind": "registry", "url": "${URL}", "bandwidth": "${RATE}"}}}, ["_default"]),
            ({"origins": {"a": {"url": "https://a.example/"}}}, []),
        ]:
            options = [f"--set-json={key}={json.dumps(value)}" for key, value in ({"publicRegistries": []} | values).items()]
            self.assertEqual(folders(*options), expected, values)

    def test_hooks_need_a_cluster_or_a_value(self) -> None:
        self.assertNotIn("helm.sh/hook", render(ONLY_IMAGE))
        hooks = [text for text in render(ONLY_IMAGE, "--set=alwaysRenderHooks=true").split("\n---\n") if "helm.sh/hook" in text]
        self.assertIn("post-delete", "".join(hooks))
        self.assertNotIn("priorityClassName", "".join(hooks))

    def test_a_collector_turns_tracing_on(self) -> None:
        self.assertNotIn("otlp", render(ONLY_IMAGE))
        text = render(ONLY_IMAGE, "--set=tracing.otlp=http://collector:4318,tracing.sample=1")
        self.assertRegex(text, r'otlp = "http://collector:4318"\s+sample = 1\n')

    def test_the_quota_names_the_system_priorities(self) -> None:
        for values, expected in {
            "logLevel=info": ['["system-node-critical","system-cluster-critical"]'],
            "cache.priorityClassName=ours": ['["system-cluster-critical"]'],
            "cache.priorityClassName=,directory.priorityClassName=": [],
            "priorityQuota=false": [],
        }.items():
            self.assertEqual(re.findall(r"scopeName: PriorityClass.*values: (.*)}", render(ONLY_IMAGE, f"--set={values}")), expected)

    def test_a_default_startup_taint_includes_the_other_default(self) -> None:
        defaults = ["startup-taint.cluster-autoscaler.kubernetes.io/smartswitch", "smartswitch/not-ready"]
        for values, expected in {"enabled=true": defaults, f"key={defaults[1]}": defaults, "key=ours": ["ours"]}.items():
            manifests = render(ONLY_IMAGE, "--set=startupTaint.enabled=true", f"--set=startupTaint.{values}")
            [keys] = re.findall(r"name: TAINTS, value: (.*)}", manifests)
            self.assertEqual(json.loads(json.loads(keys)), expected)

    def test_waiting_for_the_zone_adds_to_the_users_affinity(self) -> None:
        self.assertNotIn("- key: topology.kubernetes.io/zone", render(ONLY_IMAGE))
        self.assertRegex(render(ALL_VALUES), r"- key: virtual\s+operator: DoesNotExist\s+- key: topology.kubernetes.io/zone")

    def test_wrong_values_are_refused(self) -> None:
        for values, text in REFUSALS.items():
            with self.subTest(values):
                result = helm("template", ONLY_IMAGE, f"--set={values}")
                self.assertNotEqual(result.returncode, 0)
                self.assertIn(text, result.stderr)


class Configurations(unittest.TestCase):
    binary = ""

    def test_the_binary_accepts_them(self) -> None:
        if not self.binary:
            self.skipTest("no binary was given")
        cases = [(ONLY_IMAGE, "10.0.0.1", "10.96.0.9"), (ALL_VALUES, "fd00::1", "fd01::9")]
        cases += [(sizes(*least, unit), "10.0.0.1", "10.96.0.9") for unit, least in LEAST_SIZES.items()]
        for values, pod, service in cases:
            variables = {"POD_IP": pod, "SMARTSWITCH_DIRECTORY_SERVICE_HOST": service, "NODE_NAME": "node1", "PASSWORD": "secret"}
            for text in configurations(render(ONLY_IMAGE, values)):
                with tempfile.TemporaryDirectory() as folder:
                    file = Path(folder, "node.toml")
                    file.write_text(text)
                    command = [self.binary, "check", "--text-only", "--json", str(file)]
                    result = subprocess.run(command, env=variables, stdout=subprocess.PIPE, check=False)
                self.assertEqual(json.loads(result.stdout)["problems"], [], text)
