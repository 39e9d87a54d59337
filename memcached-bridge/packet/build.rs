//! Compiles the program that the kernel runs for pools on the packet path.

#[path = "../../ops/bpf.rs"]
mod bpf;

fn main() {
    println!("cargo:rerun-if-changed=../../fabric/dpdk/program/common.h");
    for header in ["get.h", "tables.h", "tc.h", "xdp.h"] {
        println!("cargo:rerun-if-changed=src/kernel/{header}");
    }
    bpf::compile("src/kernel/program.c");
}
