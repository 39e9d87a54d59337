//! Compiles the TC programs of the host interface and of a bridge.

#[path = "../../ops/bpf.rs"]
mod bpf;

fn main() {
    println!("cargo:rerun-if-changed=program");
    bpf::compile("program/bridge.c");
    bpf::compile("program/egress.c");
}
