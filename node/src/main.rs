//! The smartswitch program.

use std::process::ExitCode;

use node_part::terminal::{output_error, say_error};
use tikv_jemallocator::Jemalloc;

#[global_allocator]
static ALLOCATOR: Jemalloc = Jemalloc;

/// The options of jemalloc, which reads this symbol as a C string before the first allocation. A symbol works however jemalloc was built.
///
/// With transparent huge pages, the arena of each thread would grow in steps of 2 MiB, which no memory budget counts.
// SAFETY: jemalloc's own `malloc_conf` is a weak symbol, which programs are meant to replace. It has the same layout: a pointer to bytes
// that end with a zero.
#[allow(unsafe_code, reason = "jemalloc finds its options by the name of this symbol")]
#[unsafe(export_name = "malloc_conf")]
static ALLOCATOR_OPTIONS: &[u8; 10] = b"thp:never\0";

/// The release and the commit, such as `0.3.0+1a2b3c4d`. It is read here, so that a new commit rebuilds this file alone. A build without
/// git may name its commit in `SMARTSWITCH_COMMIT`.
fn version() -> String {
    let of_git = git_version::git_version!(
        args = ["--always", "--abbrev=8", "--dirty=.modified", "--exclude=*"],
        fallback = "unknown"
    );
    let commit = option_env!("SMARTSWITCH_COMMIT").filter(|commit| !commit.is_empty()).unwrap_or(of_git);
    format!("{}+{commit}", env!("CARGO_PKG_VERSION"))
}

fn main() -> ExitCode {
    let code = node::cli::execute(version().leak()).unwrap_or_else(|error| {
        say_error(format_args!("smartswitch: {error}"));
        ExitCode::FAILURE
    });
    let Some(error) = output_error() else { return code };
    say_error(format_args!("smartswitch: cannot write to standard output: {error}"));
    // The codes of a command's own failures tell more.
    if code == ExitCode::SUCCESS { ExitCode::FAILURE } else { code }
}
