//! Compiles the program that the kernel runs for pools on the packet path.

#[path = "../../ops/bpf.rs"]
mod bpf;

fn main() {
    println!("cargo:rerun-if-changed=../../fabric/dpdk/program/common.h");
    bpf::compile("src/kernel/program.c");
}
