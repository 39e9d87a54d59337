//! The keys of `[[filter]]`.

use std::net::Ipv4Addr;
use std::sync::Arc;

use node_part::config::values::name;
use node_part::config::{Document, Reader};
use stream::datagram::{Filter, LastFailure};
use stream::predicate::DatagramPredicate;

use super::removed_keys;
use crate::config::{Config, topic_name};

/// The words of `on_error`, and whether a datagram that cannot be evaluated then passes.
const ON_ERROR: [(&str, bool); 2] = [("pass", true), ("drop", false)];

/// `[[filter]]`
#[derive(Clone, Debug)]
pub struct FilterConfig {
    pub(super) name: String,
    pub(super) filter: Arc<Filter>,
    /// The topic that gets what matches.
    pub(super) topic: Option<String>,
}

impl FilterConfig {
    /// Reads all filters.
    pub fn read(document: &Document<'_>) -> Vec<Self> {
        let kafka = Config::read(document);
        let mut filters: Vec<Self> = Vec::new();
        for table in document.tables("filter", "[[filter]]") {
            if !document.has("dataplane") {
                document.error(&table.span, "[[filter]] needs the packet path", "add [dataplane]");
            }
            let span = table.span.clone();
            let Some(filter) = filter(table, document) else { continue };
            if filters.iter().any(|other| other.name == filter.name) {
                let message = format!("there are two filters `{}`", filter.name);
                document.error(&span, message, "give each a name of its own");
            }
            let views = kafka.iter().flat_map(|kafka| &kafka.views);
            if let Some(view) =
                views.map(|view| &view.topic).find(|view| Some(*view) == filter.topic.as_ref())
            {
                document.error(
                    &span,
                    format!("`{view}` is a view, and views are read-only"),
                    "name its source",
                );
            }
            filters.push(filter);
        }
        filters
    }
}

fn filter(mut table: Reader<'_, '_>, document: &Document<'_>) -> Option<FilterConfig> {
    let name = name(&mut table);
    let name = table.required("name", "\"errors\"", name);
    let port = table.integer("port", 1..=65_535);
    let port = table.required("port", "514", port);
    let receiver = table.parsed::<Ipv4Addr>("receiver", "an IPv4 address such as \"10.0.1.9\"");
    let predicate = predicate(&mut table);
    let passes_failures = table.word("on_error", &ON_ERROR).is_none_or(|on_error| on_error.value);
    let count_only = table.boolean("count_only").is_some_and(|count_only| count_only.value);
    let to = table.text("topic").and_then(|topic| topic_name(&table, topic));
    if to.is_some() && !document.has("kafka") {
        let span = table.span.clone();
        table.error(&span, "`topic` in [[filter]] needs Kafka", "add [kafka]");
    }
    table.finish_with(|_| {
        let filter = Filter {
            port: port?.value as u16,
            receiver: receiver.map(|receiver| receiver.value),
            predicate: predicate?,
            passes_failures,
            count_only,
            last_failure: LastFailure::default(),
        };
        Some(FilterConfig { name: name?.value, filter: Arc::new(filter), topic: to })
    })
}

/// Reads `where`.
fn predicate(table: &mut Reader<'_, '_>) -> Option<DatagramPredicate> {
    let text = table.text("where");
    if removed_keys::refuse(table) {
        return None;
    }
    let text = table.required("where", "'severity <= 4'", text)?;
    let report = |error: &_| {
        let message = format!("the filter cannot use this predicate: {error}");
        let remedy = "correct `where`, and test it with `smartswitch stream try --file`";
        table.error(&text.span, message, remedy);
    };
    DatagramPredicate::compile(&text.value).inspect_err(report).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the filters, and the message and the remedy of each problem.
    fn read(filter: &str) -> (Vec<FilterConfig>, Vec<(String, String)>) {
        let text = format!("[dataplane]\n[[filter]]\nname = \"errors\"\nport = 514\n{filter}");
        let document = Document::parse("node.toml", &text);
        _ = document.table("dataplane");
        let filters = FilterConfig::read(&document);
        (filters, document.finish().into_iter().map(|problem| (problem.message, problem.remedy)).collect())
    }

    fn problems(filter: &str) -> Vec<String> {
        read(filter).1.into_iter().map(|(message, _)| message).collect()
    }

    #[test]
    fn a_removed_key_is_refused_with_the_equal_predicate() {
        for (keys, predicate) in [
            ("contains = 'a'", r#"payload.hasText("a")"#),
            (r#"contains = "'\"\\\n""#, r#"payload.hasText("\u0027\u0022\u005c\u000a")"#),
            (
                "bytes = 'a'\noffset = 2\nfield = 'b'\nis = 'c'",
                r#"payload.hasTextAt(2, "a") && payload.hasField("b", "c")"#,
            ),
            ("field = 'a'\nat_least = 5", r#"payload.hasFieldBetween("a", 5.0, 1e308)"#),
            ("field = 'a'\nat_most = 5.5", r#"payload.hasFieldBetween("a", -1e308, 5.5)"#),
        ] {
            let (filters, problems) = read(keys);
            assert!(filters.is_empty() && problems.len() == 1, "{problems:?}");
            let replacement = problems[0].1.split('`').nth(1).unwrap();
            assert_eq!(read(replacement).0[0].filter.predicate.source(), predicate);
        }
    }

    #[test]
    fn a_removed_key_is_refused_beside_where() {
        let (_, problems) = read("contains = 'a'\nwhere = 'severity <= 4'");
        assert_eq!(problems[0].0, "`where` has replaced `contains` in [[filter]]");
        assert!(problems[0].1.contains(r#"payload.hasText("a") && (...)"#), "{problems:?}");
    }

    #[test]
    fn failures_pass_by_default() {
        assert!(read("where = 'severity <= 4'").0[0].filter.passes_failures);
        assert!(!read("where = 'severity <= 4'\non_error = 'drop'").0[0].filter.passes_failures);
    }

    #[test]
    fn mistakes_are_reported() {
        assert_eq!(problems(""), ["`where` is missing in [[filter]]"]);
        assert!(problems("where = 'level <= 4'")[0].contains("`level` is not known"));
        assert_eq!(problems("offset = 1"), ["`where` has replaced `offset` in [[filter]]"]);
        let topic = problems("where = 'severity <= 4'\ntopic = \"errors\"\n");
        assert_eq!(topic, ["`topic` in [[filter]] needs Kafka"]);
    }
}
