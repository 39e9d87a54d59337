//! Finds the names of the node's metrics in alerts, dashboards and scrapes.

use std::collections::BTreeSet;

/// Returns each word of `text` that is the name of a metric.
pub fn of(text: &str) -> BTreeSet<&str> {
    let words = text.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_');
    words.filter(|word| word.starts_with("smartswitch_")).collect()
}
