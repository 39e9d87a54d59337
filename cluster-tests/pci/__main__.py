"""Runs the packaged service on emulated PCI NICs in a virtual machine with Debian's kernels. It needs root, but no KVM.

ops/pci-guest makes the machine's disk. rack.py describes its NICs and cables, and all checks of a kernel share one boot.
"""

import argparse
import os
import shutil
import sys
import time
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

from ..rig.expectations import Failure
from ..rig.isolation import isolate
from . import access, af_xdp, bond, rack, service, switching, vlan, watchdog
from .guest import IMAGE, Guest, Kernel

# Maximum time for the boots and all checks.
TIMEOUT_S = 3600

Checks = dict[str, Callable[[Guest], None]]

DEBIAN_12_CHECKS: Checks = {
    "udev": access.udev_grants_only_nics,
    "driver": access.check_reports_a_kernel_driver,
    "permissions": access.check_reports_a_forbidden_group,
    "af-xdp": access.af_xdp_needs_the_drop_in,
    "switching": switching.each_model_carries_traffic,
    "vlan": vlan.the_node_serves_on_its_vlan,
    "bond": bond.traffic_survives_the_loss_of_either_member,
    "watchdog": watchdog.only_a_frozen_node_is_restarted,
}
# The driver virtio_net has zero copy from Linux 6.13 on.
BACKPORTS_CHECKS: Checks = {
    "zero-copy": af_xdp.zero_copy_behind_an_iommu_loses_no_frames,
    "jumbo": af_xdp.an_interface_with_jumbo_frames_opens,
}
CHECKS = DEBIAN_12_CHECKS | BACKPORTS_CHECKS
BOOTS = {
    Kernel("bookworm", "iommu=pt"): DEBIAN_12_CHECKS,
    Kernel("trixie-backports", "iommu=nopt"): BACKPORTS_CHECKS,
}


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="python3 -m cluster-tests.pci", description=__doc__)
    parser.add_argument("binary", type=Path, help="the smartswitch binary, built with DPDK")
    parser.add_argument("--only", action="append", choices=list(CHECKS), help="run this check; may be repeated")
    parser.add_argument("--folder", type=Path, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if not shutil.which(options.binary.resolve()):
        parser.error(f"{options.binary} is not an executable file")
    if os.geteuid():
        parser.error("namespaces need root")
    if not (IMAGE / "made-by").exists():
        parser.error("the virtual machine is missing; run: ops/setup test-pci")
    return options


def passes(name: str, guest: Guest) -> bool:
    """Runs a check and prints its outcome. After a failure, it also prints the node's log."""
    cursor = service.log_cursor(guest)
    start = time.monotonic()
    try:
        CHECKS[name](guest)
    except Failure as failure:
        print(f"FAIL {name}: {failure}\nThe node's log:\n{service.log_after(guest, cursor)}")
        return False
    print(f"ok   {name} ({time.monotonic() - start:.0f} s)")
    return True


def boot_and_check(kernel: Kernel, names: list[str], package: Path, folder: Path) -> list[bool]:
    """Runs checks in one boot, and returns whether each has passed. QEMU's logs go into the new `folder`."""
    folder.mkdir()
    with closing(Guest(folder, kernel, package, rack.qemu_options())) as guest:
        print(f"Linux {guest.run('uname -r')} with {kernel.options}")
        rack.prepare(guest)
        service.install(guest, package)
        return [passes(name, guest) for name in names]


def main() -> int:
    options = parse_options()
    if not options.folder:
        return isolate("pci", TIMEOUT_S)
    package = service.build_package(options.binary, options.folder)
    outcomes = []
    for kernel, checks in BOOTS.items():
        names = [name for name in options.only or CHECKS if name in checks]
        if names:
            outcomes += boot_and_check(kernel, names, package, options.folder / kernel.suite)
    package.unlink()
    return 0 if all(outcomes) else 1


sys.exit(main())
