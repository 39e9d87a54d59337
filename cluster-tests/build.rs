//! Compiles the programs with which the kernel makes load.

#[path = "../ops/bpf.rs"]
mod bpf;

fn main() {
    bpf::compile("src/bin/bench-memcached/hot_tcp/rebound.c");
    bpf::compile("src/bin/bench-memswitch/flood/flood.c");
}
