//! Compiles the programs that the kernel runs for TCP connections.

#[path = "../../ops/bpf.rs"]
mod bpf;

fn main() {
    println!("cargo:rerun-if-changed=program");
    bpf::compile("program/tcp.c");
}
