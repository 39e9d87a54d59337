//! The smartswitch program.

use std::process::ExitCode;

use node_part::terminal::say_error;
use tikv_jemallocator::Jemalloc;

#[global_allocator]
static ALLOCATOR: Jemalloc = Jemalloc;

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
    node::cli::execute(version().leak()).unwrap_or_else(|error| {
        say_error(format_args!("smartswitch: {error}"));
        ExitCode::FAILURE
    })
}
