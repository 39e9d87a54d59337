//! Compiles the TC programs of the host interface, and those of a node beside the kernel.

#[path = "../../ops/bpf.rs"]
mod bpf;

fn main() {
    println!("cargo:rerun-if-changed=program");
    bpf::compile("program/beside.c");
    bpf::compile("program/egress.c");
}
