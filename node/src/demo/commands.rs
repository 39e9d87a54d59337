//! The commands that the demo invites its user to try.

use std::env;
use std::net::SocketAddr;

use super::ORIGIN;
use super::fleet::Node;
use super::origin::{DATASET, MODEL};

/// Returns lines for a shell: comments and commands.
pub(super) fn list(origin: SocketAddr, nodes: &[Node]) -> Vec<String> {
    let (smartswitch, admin, files) = (own_command(), &nodes[0].admin, &nodes[nodes.len() - 1].files);
    let mut lines = Vec::new();
    if ["http_proxy", "HTTP_PROXY", "all_proxy", "ALL_PROXY"].iter().any(|name| env::var_os(name).is_some()) {
        lines.push("# Bypass your proxy.".to_owned());
        lines.push("export no_proxy=127.0.0.1 NO_PROXY=127.0.0.1".to_owned());
    }
    lines.extend([
        "# Read the file again. X-Cache says where it came from.".to_owned(),
        format!("curl -fsS -D - -o /dev/null {files}/{ORIGIN}/{MODEL}"),
        "# Prefetch another file to all nodes at once, and see which nodes have it.".to_owned(),
        format!("{smartswitch} get {ORIGIN}/{DATASET} --nodes all --admin {admin}"),
        format!("{smartswitch} where {ORIGIN}/{DATASET} --admin {admin}"),
        "# Ask the origin what it has sent.".to_owned(),
        format!("curl -fsS http://{origin}/"),
        "# Look at the nodes.".to_owned(),
        format!("{smartswitch} status --all --admin {admin}"),
        format!("{smartswitch} directory status --admin {admin}"),
    ]);
    lines
}

/// Returns the word by which a shell runs this binary. After `make demo` it is not in the `PATH`.
pub(super) fn own_command() -> String {
    let Ok(own) = env::current_exe() else { return "smartswitch".to_owned() };
    let folders = env::var_os("PATH").unwrap_or_default();
    let found = env::split_paths(&folders).find_map(|folder| folder.join("smartswitch").canonicalize().ok());
    if found.as_ref() == Some(&own) { "smartswitch".to_owned() } else { shell_word(&own.to_string_lossy()) }
}

pub(super) fn shell_word(text: &str) -> String {
    let is_plain = text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/._-".contains(&byte));
    if is_plain { text.to_owned() } else { format!("'{}'", text.replace('\'', r"'\''")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_is_one_word_for_a_shell() {
        assert_eq!(shell_word("/usr/bin/smartswitch"), "/usr/bin/smartswitch");
        assert_eq!(shell_word("/home/o'neil/my $x"), r"'/home/o'\''neil/my $x'");
    }
}
