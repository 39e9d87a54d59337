//! Environment variables in texts: `${NAME}` and `${NAME:-default}`. `$${` stands for the text `${`, as in Compose and Terraform.

const ESCAPE: &str = "$${";

/// Writes a value as TOML, so that no part of a text is read as a variable.
pub fn quote(value: &toml::Value) -> String {
    let toml = value.to_string();
    if toml.starts_with('"') { toml.replace("${", ESCAPE) } else { toml }
}

/// Returns a variable of this process. Shells have `HOSTNAME` without exporting it, so it is always there.
pub(super) fn of_process(name: &str) -> Option<String> {
    let host = || nix::unistd::gethostname().ok()?.into_string().ok();
    std::env::var(name).ok().or_else(|| if name == "HOSTNAME" { host() } else { None })
}

/// Replaces the variables in `text`. As in a shell, the default also stands for an empty value, and values are not searched again.
/// A variable with neither a value nor a default stays as it is written, because a predicate or a prefix may mean that text. Also
/// returns the names of these variables.
pub(super) fn expand(text: &str, value_of: impl Fn(&str) -> Option<String>) -> (String, Vec<&str>) {
    let mut unset = Vec::new();
    let pieces: Vec<String> = text.split(ESCAPE).map(|piece| replace(piece, &value_of, &mut unset)).collect();
    (pieces.join("${"), unset)
}

/// Replaces the variables in a text without escapes.
fn replace<'t>(text: &'t str, value_of: impl Fn(&str) -> Option<String>, unset: &mut Vec<&'t str>) -> String {
    let (mut expanded, mut rest) = (String::new(), text);
    while let Some((before, behind)) = rest.split_once("${")
        && let Some((variable, behind)) = behind.split_once('}')
    {
        let value = match variable.split_once(":-") {
            Some((name, default)) if is_name(name) => {
                value_of(name).filter(|value| !value.is_empty()).or_else(|| Some(default.to_owned()))
            }
            None if is_name(variable) => value_of(variable),
            _ => None,
        };
        if value.is_none() && is_name(variable) {
            unset.push(variable);
        }
        expanded += before;
        expanded += &value.unwrap_or_else(|| format!("${{{variable}}}"));
        rest = behind;
    }
    expanded + rest
}

fn is_name(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value_of(name: &str) -> Option<String> {
        [("A", "${B}"), ("EMPTY", "")]
            .iter()
            .find(|(known, _)| *known == name)
            .map(|(_, value)| (*value).to_owned())
    }

    #[test]
    fn variables_are_replaced_wherever_they_stand() {
        let pieces = [
            ("${A}", "${B}"),
            ("${A:-x}", "${B}"),
            ("${B:-x:1}", "x:1"),
            ("${EMPTY}", ""),
            ("${EMPTY:-x}", "x"),
            ("$ ", "$ "),
            ("${B:-$}", "$"),
            ("$${A}", "${A}"),
            ("$$${", "$${"),
            ("}", "}"),
            ("ä{", "ä{"),
        ];
        // All rows of four pieces.
        for row in 0..pieces.len().pow(4) {
            let (text, expanded): (String, String) =
                (0..4).map(|place| pieces[row / pieces.len().pow(place) % pieces.len()]).unzip();
            assert_eq!(expand(&text, value_of), (expanded, vec![]), "{text}");
        }
        assert_eq!(expand("${A}${B}", value_of), ("${B}${B}".to_owned(), vec!["B"]));
        assert_eq!(expand("${", value_of).0, "${");
    }

    #[test]
    fn a_quoted_text_is_read_as_it_was() {
        let pieces = ["$", "{", "${", "}", "PATH", ":-", "\"", "'", "\n"];
        for row in 0..pieces.len().pow(4) {
            let text: String =
                (0..4).map(|place| pieces[row / pieces.len().pow(place) % pieces.len()]).collect();
            let toml = format!("[a]\nb = {}", quote(&text.as_str().into()));
            let document = crate::config::Document::parse("f", &toml);
            assert_eq!(document.table("a").unwrap().text("b").unwrap().value, text, "{toml}");
        }
    }
}
