//! The smartswitch program.

use std::error::Error;
use std::process::ExitCode;

use clap::Parser;
use node::cli::{Cli, Command};
use tikv_jemallocator::Jemalloc;

#[global_allocator]
static ALLOCATOR: Jemalloc = Jemalloc;

fn main() -> ExitCode {
    let cli = Cli::parse();
    let telemetry = cli.start_log();
    let outcome = match cli.into_command() {
        Command::Run(options) => {
            node::run::run(&options, telemetry).map_err(|error| -> Box<dyn Error> { error })
        }
        Command::Check(options) => return node::cli::check(&options),
        Command::Config => return node::cli::show_configuration(),
        Command::Top(options) => node::top::top(&options),
        Command::Reload(options) => node::reload::ask::reload(&options),
        Command::Import(options) => node::import::import(&options),
        Command::Generate(options) => node::generate::generate(&options),
        Command::Directory(options) => naming_directory_part::cli::directory(&options),
        Command::Get(options) => content_part::cli::get(&options),
        Command::Forget(options) => content_part::cli::forget(&options),
        Command::Ls(options) => content_part::cli::list(&options),
        Command::Where(options) => content_part::cli::whereabouts(&options),
        Command::Hdfs(options) => hdfs_part::cli::hdfs(&options),
        Command::Stream(options) => stream_part::cli::stream(&options),
        Command::Pki(options) => node::pki::pki(&options),
    };
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("smartswitch: {error}");
            ExitCode::FAILURE
        }
    }
}
