//! The list of commands in `smartswitch help`, in groups. clap itself has only one list.
//!
//! clap does not wrap this list, so the summary of each command must fit into one line of a terminal with 80 columns.

use std::fmt::Write as _;

use clap::Command;

/// The heading of each group, and its commands.
const GROUPS: [(&str, &[&str]); 5] = [
    ("Run a node", &["run", "demo", "check", "import", "reload", "upgrade"]),
    ("Watch a node", &["status", "top", "hdfs", "stream", "functions"]),
    ("Work with cached files", &["get", "ls", "where", "forget"]),
    ("Connect several nodes", &["init", "join", "leave", "token", "pki", "directory"]),
    ("Look up", &["config", "help"]),
];
/// The description of the command that clap adds by itself.
const ABOUT_HELP: &str = "Explain a command and its options";

/// Lets the help of the command line list its commands in groups.
pub(crate) fn with_groups(command_line: Command) -> Command {
    let header = *command_line.get_styles().get_header();
    let literal = *command_line.get_styles().get_literal();
    let mut list = format!("{header}Commands:{header:#}\n");
    for (heading, names) in GROUPS {
        _ = writeln!(list, " {heading}:");
        for name in names {
            let about = command_line.find_subcommand(name).and_then(Command::get_about);
            let about = about.map_or(ABOUT_HELP.to_owned(), ToString::to_string);
            _ = writeln!(list, "  {literal}{name:<9}{literal:#}  {about}");
        }
    }
    let usage = "{about-with-newline}\n{usage-heading} {usage}";
    command_line
        .help_template(format!("{usage}\n\n{list}\n{header}Options:{header:#}\n{{options}}{{after-help}}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_command_is_in_one_group() {
        let mut command_line = crate::cli::command_line();
        command_line.build();
        let visible = command_line.get_subcommands().filter(|command| !command.is_hide_set());
        let mut commands: Vec<&str> = visible.map(Command::get_name).collect();
        let mut grouped: Vec<&str> = GROUPS.iter().flat_map(|(_, names)| names.iter().copied()).collect();
        commands.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, commands);
    }

    /// Returns `command` and all commands below it. It omits `config`, whose help is a page of the manual as it is.
    fn with_subcommands(command: &Command) -> Vec<Command> {
        let below = command.get_subcommands().filter(|command| command.get_name() != "help");
        let mut all: Vec<Command> = below.flat_map(with_subcommands).collect();
        if command.get_name() != "config" {
            all.push(command.clone());
        }
        all
    }

    fn all_commands(columns: usize) -> Vec<Command> {
        let mut command_line = crate::cli::command_line().term_width(columns);
        command_line.build();
        with_subcommands(&command_line)
    }

    fn after_help(command: &Command) -> String {
        command.get_after_help().map(ToString::to_string).unwrap_or_default()
    }

    #[test]
    fn each_help_fits_the_terminal_and_breaks_no_example() {
        for columns in [80, 100] {
            let commands = all_commands(columns);
            assert!(commands.len() > 40, "only {} commands", commands.len());
            for mut command in commands {
                let examples = after_help(&command);
                for help in [command.render_help().to_string(), command.render_long_help().to_string()] {
                    for line in help.lines() {
                        assert!(line.trim_end().chars().count() <= columns, "over {columns} columns: {line}");
                    }
                    for example in examples.lines().filter(|line| line.starts_with("  ")) {
                        assert!(help.contains(example), "broken at {columns} columns: {example}");
                    }
                }
            }
        }
    }

    /// The test `manual::all_links_resolve` also checks the anchors.
    #[test]
    fn each_command_names_pages_of_the_manual_that_exist() {
        let command_line = crate::cli::command_line();
        for command in command_line.get_subcommands() {
            let is_exempt = command.is_hide_set() || command.get_name() == "config";
            assert!(is_exempt || after_help(command).contains("Manual: docs/"), "{}", command.get_name());
        }
        let root = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
        for command in with_subcommands(&command_line) {
            let text = after_help(&command);
            for page in text.split([' ', '\n', ',', '#']).filter(|word| word.starts_with("docs/")) {
                assert!(root.join(page).is_file(), "`{}` names {page}", command.get_name());
            }
        }
    }
}
