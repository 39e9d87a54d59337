//! Environment variables in texts: `${NAME}` and `${NAME:-default}`.

/// Returns a variable of this process. Shells have `HOSTNAME` without exporting it, so it is always there.
pub(super) fn of_process(name: &str) -> Option<String> {
    let host = || nix::unistd::gethostname().ok()?.into_string().ok();
    std::env::var(name).ok().or_else(|| if name == "HOSTNAME" { host() } else { None })
}

/// Replaces the variables in `text`. As in a shell, the default also stands for an empty value, and values are not searched again.
/// Fails with the name of a variable that has neither a value nor a default.
pub(super) fn expand(text: &str, value_of: impl Fn(&str) -> Option<String>) -> Result<String, &str> {
    let (mut expanded, mut rest) = (String::new(), text);
    while let Some((before, behind)) = rest.split_once("${")
        && let Some((variable, behind)) = behind.split_once('}')
    {
        expanded += before;
        expanded += &match variable.split_once(":-") {
            Some((name, default)) => {
                value_of(name).filter(|value| !value.is_empty()).unwrap_or_else(|| default.to_owned())
            }
            None => value_of(variable).ok_or(variable)?,
        };
        rest = behind;
    }
    Ok(expanded + rest)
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
            ("$", "$"),
            ("}", "}"),
            ("ä{", "ä{"),
        ];
        // All rows of four pieces.
        for row in 0..pieces.len().pow(4) {
            let (text, expanded): (String, String) =
                (0..4).map(|place| pieces[row / pieces.len().pow(place) % pieces.len()]).unzip();
            assert_eq!(expand(&text, value_of), Ok(expanded), "{text}");
        }
        assert_eq!(expand("${A}${B}", value_of), Err("B"));
        assert_eq!(expand("${", value_of).as_deref(), Ok("${"));
    }
}
