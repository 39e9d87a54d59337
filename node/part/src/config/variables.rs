//! Environment variables in texts: `${NAME}` and `${NAME:-default}`. `$${` stands for the text `${`, as in Compose and Terraform.
//!
//! In the login of a URL, a variable's value is percent-encoded, so a password may have any characters.

use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};

const ESCAPE: &str = "$${";
/// The characters that end the login and host of a URL.
const AUTHORITY_ENDS: [char; 4] = ['/', '\\', '?', '#'];
/// The characters that a URL parser would misread or drop in a login. A colon stays, because one variable may hold `user:password`.
const ENCODED: &AsciiSet = &CONTROLS.add(b'/').add(b'\\').add(b'?').add(b'#').add(b'@').add(b'%').add(b' ');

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
///
/// Also returns the variables that have neither a value nor a default. They stay as they are written, because a predicate or a prefix may
/// mean that text.
pub(super) fn expand(text: &str, value_of: impl Fn(&str) -> Option<String>) -> (String, Vec<&str>) {
    let mut unset = Vec::new();
    let pieces: Vec<String> = text.split(ESCAPE).map(|piece| replace(piece, &value_of, &mut unset)).collect();
    (pieces.join("${"), unset)
}

/// Replaces the variables in a text without escapes.
fn replace<'t>(text: &'t str, value_of: impl Fn(&str) -> Option<String>, unset: &mut Vec<&'t str>) -> String {
    let mut expanded = String::new();
    let mut rest = text;
    while let Some((before, behind)) = rest.split_once("${")
        && let Some((variable, behind)) = behind.split_once('}')
    {
        let (name, value) = match variable.split_once(":-") {
            Some((name, default)) if is_name(name) => {
                (name, value_of(name).filter(|value| !value.is_empty()).or_else(|| Some(default.to_owned())))
            }
            None if is_name(variable) => (variable, value_of(variable)),
            _ => (variable, None),
        };
        expanded += before;
        match value {
            Some(value) if is_in_login(&expanded, behind) => {
                // A value that was made with `echo` ends with a line break.
                let value = value.trim_end_matches(['\r', '\n']);
                expanded.extend(utf8_percent_encode(value, ENCODED));
            }
            Some(value) => expanded += &value,
            None => {
                unset.extend(is_name(name).then_some(name));
                expanded += &format!("${{{variable}}}");
            }
        }
        rest = behind;
    }
    expanded + rest
}

/// Returns whether the position between two texts lies in the login of an HTTP URL.
fn is_in_login(before: &str, behind: &str) -> bool {
    let Some(login) = before.strip_prefix("https://").or(before.strip_prefix("http://")) else {
        return false;
    };
    !login.contains(AUTHORITY_ENDS)
        && behind.split(AUTHORITY_ENDS).next().is_some_and(|rest| rest.contains('@'))
}

fn is_name(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_')
}

#[cfg(test)]
mod tests {
    use percent_encoding::percent_decode_str;

    use super::*;
    use crate::secret_url::{self, SecretUrl};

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

    /// Returns the password that a server gets.
    fn sent_password(value: &str) -> String {
        let (text, _) = expand("https://robot:${P}@corp.example/a", |_| Some(value.to_owned()));
        let url: SecretUrl = text.parse().unwrap();
        assert_eq!(url.to_string(), "https://corp.example/a");
        let password = percent_decode_str(url.expose().password().unwrap());
        password.decode_utf8().unwrap().into_owned()
    }

    #[test]
    fn a_password_of_any_characters_reaches_its_server() {
        for seed in 0..20_000 {
            let password = secret_url::tests::password(seed);
            let expected = password.trim_end_matches(['\r', '\n']).to_owned();
            assert_eq!(sent_password(&password), expected, "seed {seed}");
        }
    }

    #[test]
    fn a_password_that_looks_encoded_is_not_decoded() {
        for password in ["Xk7%2Bq9z", "a%2Fb%25%c3%a4"] {
            assert_eq!(sent_password(password), password);
        }
    }

    #[test]
    fn only_a_login_is_encoded() {
        let expanded = expand("http://${A}@${A}/${A}@b", |_| Some("a:1/".to_owned())).0;
        assert_eq!(expanded, "http://a:1%2F@a:1//a:1/@b");
    }
}
