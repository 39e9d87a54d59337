//! The list of commands in `smartswitch help`, in groups. clap itself has only one list.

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
}
