//! The keys of `[[filter]]`.

use std::net::Ipv4Addr;
use std::sync::Arc;

use node_part::config::values::name;
use node_part::config::{Document, Reader};
use stream::datagram::{Filter, LastFailure};
use stream::predicate::{DatagramPredicate, ShortForm};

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
    let passes_failures = passes_failures(&mut table);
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

/// Reads `where` and its short forms. A datagram must match all of them.
fn predicate(table: &mut Reader<'_, '_>) -> Option<DatagramPredicate> {
    let mut expressions: Vec<String> = short_forms(table).iter().map(ShortForm::expression).collect();
    let mut span = table.span.clone();
    if let Some(text) = table.text("where") {
        span = text.span;
        // The line break ends a comment in the expression.
        expressions.push(if expressions.is_empty() { text.value } else { format!("({}\n)", text.value) });
    }
    if expressions.is_empty() {
        table.error(
            &span,
            "the filter has no condition",
            r#"add a predicate such as `where = 'severity <= 4'` or `where = 'message.contains("error")'`"#,
        );
        return None;
    }
    let report = |error: &_| {
        let message = format!("the filter cannot use this predicate: {error}");
        table.error(&span, message, "correct `where`, and test it with `smartswitch stream try --file`");
    };
    DatagramPredicate::compile(&expressions.join(" && ")).inspect_err(report).ok()
}

fn passes_failures(table: &mut Reader<'_, '_>) -> bool {
    let Some(on_error) = table.word("on_error", &ON_ERROR) else { return true };
    if !table.has("where") {
        let remedy = "write the condition as `where`: the short forms drop what they cannot read";
        table.error(&on_error.span, "`on_error` applies only to `where`", remedy);
    }
    on_error.value
}

fn short_forms(table: &mut Reader<'_, '_>) -> Vec<ShortForm> {
    let contains = table.text("contains").map(|text| ShortForm::Contains(text.value));
    let offset = table.integer("offset", 0..=9000).map_or(0, |offset| offset.value as usize);
    let bytes = table.text("bytes").map(|bytes| ShortForm::Bytes(offset, bytes.value));
    let field = table.text("field");
    let is = table.text("is");
    let [least, most] =
        ["at_least", "at_most"].map(|key| table.float(key, f64::MIN).map(|limit| limit.value));
    let value = match (field, is, least, most) {
        (None, None, None, None) => None,
        (Some(field), Some(text), None, None) => Some(ShortForm::FieldIs(field.value, text.value)),
        (Some(field), None, least, most) if least.is_some() || most.is_some() => {
            let range = least.unwrap_or(f64::MIN)..=most.unwrap_or(f64::MAX);
            Some(ShortForm::FieldBetween(field.value, range))
        }
        _ => {
            let span = table.span.clone();
            let remedy = "give `field` with `is` for a text, or with `at_least` and `at_most` for a number";
            table.error(&span, "the condition on a field is not complete", remedy);
            None
        }
    };
    [contains, bytes, value].into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the filters, and the messages of all problems.
    fn read(filter: &str) -> (Vec<FilterConfig>, Vec<String>) {
        let text = format!("[dataplane]\n[[filter]]\nname = \"errors\"\nport = 514\n{filter}");
        let document = Document::parse("node.toml", &text);
        _ = document.table("dataplane");
        let filters = FilterConfig::read(&document);
        (filters, document.finish().into_iter().map(|problem| problem.message).collect())
    }

    fn problems(filter: &str) -> Vec<String> {
        read(filter).1
    }

    #[test]
    fn short_forms_become_a_part_of_the_predicate() {
        for (keys, predicate) in [
            ("contains = 'a'", r#"payload.hasText("a")"#),
            (
                "bytes = 'a'\noffset = 2\nfield = 'b'\nis = 'c'",
                r#"payload.hasTextAt(2, "a") && payload.hasField("b", "c")"#,
            ),
            ("field = 'a'\nat_least = 5\nat_most = 5.5", r#"payload.hasFieldBetween("a", 5.0, 5.5)"#),
            (
                "contains = 'a'\nwhere = 'true || false // note'",
                "payload.hasText(\"a\") && (true || false // note\n)",
            ),
        ] {
            assert_eq!(read(keys).0[0].filter.predicate.source(), predicate);
        }
    }

    #[test]
    fn failures_pass_by_default() {
        assert!(read("where = 'severity <= 4'").0[0].filter.passes_failures);
        assert!(!read("where = 'severity <= 4'\non_error = 'drop'").0[0].filter.passes_failures);
    }

    #[test]
    fn mistakes_are_reported() {
        assert_eq!(problems("contains = \"error\"\n"), [""; 0]);
        assert_eq!(problems("bytes = \"<3>\"\nfield = \"level\"\nis = \"error\"\n"), [""; 0]);
        assert_eq!(problems("field = \"status\"\nat_least = 500\n"), [""; 0]);
        assert_eq!(problems(""), ["the filter has no condition"]);
        assert_eq!(problems("contains = 'a'\non_error = 'pass'"), ["`on_error` applies only to `where`"]);
        assert!(problems("where = 'level <= 4'")[0].contains("`level` is not known"));
        let incomplete = problems("contains = \"error\"\nfield = \"status\"\n");
        assert_eq!(incomplete, ["the condition on a field is not complete"]);
        let topic = problems("contains = \"error\"\ntopic = \"errors\"\n");
        assert_eq!(topic, ["`topic` in [[filter]] needs Kafka"]);
    }
}
