//! Refuses the keys that `where` has replaced in `[[filter]]`, and names the equal predicate.

use node_part::config::Reader;

const KEYS: [&str; 7] = ["contains", "bytes", "offset", "field", "is", "at_least", "at_most"];
/// Stands for a missing limit of a range.
const NO_LIMIT: f64 = 1e308;

/// Reports an error, and returns `true`, if the filter has any of the keys.
pub(super) fn refuse(table: &mut Reader<'_, '_>) -> bool {
    let searches = searches(table).join(" && ");
    table.hide(&KEYS);
    let given: Vec<_> = KEYS.iter().filter(|key| table.has(key)).map(|key| format!("`{key}`")).collect();
    if given.is_empty() {
        return false;
    }
    let remedy = if searches.is_empty() {
        "write the condition as `where`".to_owned()
    } else if table.has("where") {
        format!("write `where = '{searches} && (...)'`, with the present `where` in the parentheses")
    } else {
        format!("write `where = '{searches}'`, which lets the same datagrams pass")
    };
    table.error(&table.span, format!("`where` has replaced {} in [[filter]]", given.join(", ")), remedy);
    true
}

/// Returns the calls that the keys stand for.
fn searches(table: &mut Reader<'_, '_>) -> Vec<String> {
    let [contains, bytes, field, is] =
        ["contains", "bytes", "field", "is"].map(|key| table.text(key).map(|text| literal(&text.value)));
    let [least, most] =
        ["at_least", "at_most"].map(|key| table.float(key, f64::MIN).map(|limit| limit.value));
    let offset = table.integer("offset", 0..=9000).map_or(0, |offset| offset.value);
    let mut searches = Vec::new();
    searches.extend(contains.map(|text| format!("payload.hasText({text})")));
    searches.extend(bytes.map(|text| format!("payload.hasTextAt({offset}, {text})")));
    let Some(field) = field else { return searches };
    searches.extend(is.map(|text| format!("payload.hasField({field}, {text})")));
    if least.is_some() || most.is_some() {
        let least = least.unwrap_or(-NO_LIMIT);
        let most = most.unwrap_or(NO_LIMIT);
        searches.push(format!("payload.hasFieldBetween({field}, {least:?}, {most:?})"));
    }
    searches
}

/// Returns a text as a string literal of CEL that fits between TOML's single quotes.
fn literal(text: &str) -> String {
    let mut literal = String::from('"');
    for character in text.chars() {
        if character.is_control() || matches!(character, '"' | '\'' | '\\' | '`') {
            literal += &format!("\\u{:04x}", u32::from(character));
        } else {
            literal.push(character);
        }
    }
    literal + "\""
}
