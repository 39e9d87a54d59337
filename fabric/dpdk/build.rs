//! Compiles the TC program of the host interface.

#[path = "../../ops/bpf.rs"]
mod bpf;

fn main() {
    println!("cargo:rerun-if-changed=program");
    bpf::compile("program/egress.c");
}
