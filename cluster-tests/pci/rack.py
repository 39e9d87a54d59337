"""The guest's PCI devices. Each NIC of the node has a cable to a peer NIC, which the guest's kernel drives."""

from dataclasses import dataclass

from .guest import Guest

# LACP needs to know the speed and the duplex mode.
VIRTIO_NET = "virtio-net-pci,disable-legacy=on,speed=1000,duplex=full"
VIRTIO_NET_WITH_IOMMU = f"{VIRTIO_NET},iommu_platform=on"


@dataclass(frozen=True)
class Cable:
    """The node's NIC is in `slot`. The peer NIC is in the next slot, and its interface is called `name`."""

    name: str
    model: str
    slot: int

    @property
    def nic(self) -> str:
        return pci_address(self.slot)

    def qemu_options(self) -> list[str]:
        options = []
        for slot, model in (self.slot, self.model), (self.slot + 1, VIRTIO_NET):
            options += ["-netdev", f"hubport,id=end{slot},hubid={self.slot}"]
            options += ["-device", f"{model},id=nic{slot},netdev=end{slot},addr={slot:x},romfile=,mac=02:00:00:00:aa:{slot:02x}"]
        return options

    def set_link(self, guest: Guest, is_up: bool) -> None:
        for slot in self.slot, self.slot + 1:
            guest.set_link(f"nic{slot}", is_up)


def pci_address(slot: int) -> str:
    return f"0000:00:{slot:02x}.0"


VIRTIO = Cable("virtio", VIRTIO_NET_WITH_IOMMU, 8)
MODELS = [VIRTIO, Cable("e1000", "e1000", 10), Cable("e1000e", "e1000e", 12), Cable("vmxnet3", "vmxnet3", 14)]
MEMBERS = [Cable("member0", VIRTIO_NET_WITH_IOMMU, 16), Cable("member1", VIRTIO_NET_WITH_IOMMU, 18)]
CABLES = MODELS + MEMBERS
# This NIC has no cable. A check binds it to the driver that it needs.
SPARE_NIC = pci_address(4)
NOT_A_NIC = pci_address(5)


def qemu_options() -> list[str]:
    cables = [option for cable in CABLES for option in cable.qemu_options()]
    return [*cables, "-device", "e1000,addr=4,romfile=", "-device", "pci-testdev,addr=5"]


def prepare(guest: Guest) -> None:
    """Binds the node's NICs to vfio-pci, and names the interfaces of their peers."""
    guest.run("modprobe -a tun vfio_pci vfio_iommu_type1")
    for cable in CABLES:
        bind(guest, cable.nic, "vfio-pci")
    guest.run("modprobe -a virtio_net e1000; udevadm settle")
    for cable in CABLES:
        guest.run(f"cd /sys/bus/pci/devices/{pci_address(cable.slot + 1)}/virtio*/net; ip link set * name {cable.name}")


def bind(guest: Guest, device: str, driver: str) -> None:
    guest.run(f"""cd /sys/bus/pci/devices/{device}
        [ ! -e driver ] || echo {device} >driver/unbind
        echo {driver} >driver_override
        echo {device} >/sys/bus/pci/drivers/{driver}/bind
        udevadm settle""")


def vfio_file(guest: Guest, device: str) -> str:
    group = guest.run(f"readlink /sys/bus/pci/devices/{device}/iommu_group").rpartition("/")[2]
    return f"/dev/vfio/{group}"
