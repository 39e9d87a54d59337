//! The smartswitch program.

use std::process::ExitCode;

use tikv_jemallocator::Jemalloc;

#[global_allocator]
static ALLOCATOR: Jemalloc = Jemalloc;

fn main() -> ExitCode {
    node::cli::execute().unwrap_or_else(|error| {
        eprintln!("smartswitch: {error}");
        ExitCode::FAILURE
    })
}
