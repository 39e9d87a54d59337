//! Drops the capabilities that only eBPF programs need. Together they let a process read the kernel's memory.

use caps::{CapSet, Capability};
use fabric_switch::config::KernelPath;
use node_part::config::Document;

/// Drops `CAP_BPF` and `CAP_PERFMON`, unless the configuration may load eBPF programs.
///
/// Each thread has its own capabilities, so this must be called before the first thread is started.
pub(crate) fn drop_unneeded(document: &Document<'_>) {
    if needs_ebpf(document) {
        return;
    }
    for capability in [Capability::CAP_BPF, Capability::CAP_PERFMON] {
        // This needs `CAP_SETPCAP`. Root has it, and its child processes would otherwise get the capability back.
        _ = caps::drop(None, CapSet::Bounding, capability);
        // The ambient set follows these.
        for set in [CapSet::Effective, CapSet::Inheritable, CapSet::Permitted] {
            if let Err(error) = caps::drop(None, set, capability) {
                tracing::warn!(%capability, %error, "the node cannot drop a capability that it does not need");
                break;
            }
        }
    }
}

pub(crate) fn needs_ebpf(document: &Document<'_>) -> bool {
    let switch = fabric_switch::Config::read(document);
    let uses_xdp = |switch: &fabric_switch::Config| {
        switch.kernel_path == KernelPath::Require
            || switch.ports.iter().any(|port| port.device.trim_start().starts_with("net_af_xdp"))
    };
    switch.as_ref().is_some_and(uses_xdp)
        || memcached_part::config::Config::read(document, switch.as_ref()).uses_kernel_path()
}
