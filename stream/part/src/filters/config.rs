//! The keys of `[[filter]]`.

use std::net::Ipv4Addr;
use std::sync::Arc;

use node_part::config::values::name;
use node_part::config::{Document, Reader};
use stream::datagram::{Condition, Filter};

use crate::config::{Config, topic_name};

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
    let conditions = conditions(&mut table);
    let to = table.text("topic").and_then(|topic| topic_name(&table, topic));
    if to.is_some() && !document.has("kafka") {
        let span = table.span.clone();
        table.error(&span, "`topic` in [[filter]] needs Kafka", "add [kafka]");
    }
    table.finish_with(|table| {
        if conditions.is_empty() {
            let remedy = "add `contains`, `bytes` or `field`; several must all be true";
            table.error(&table.span, "the filter has no condition", remedy);
        }
        let receiver = receiver.map(|receiver| receiver.value);
        let filter = Filter { port: port?.value as u16, receiver, conditions };
        Some(FilterConfig { name: name?.value, filter: Arc::new(filter), topic: to })
    })
}

fn conditions(table: &mut Reader<'_, '_>) -> Vec<Condition> {
    let contains = table.text("contains").map(|text| Condition::contains(&text.value));
    let offset = table.integer("offset", 0..=9000).map_or(0, |offset| offset.value as usize);
    let bytes = table.text("bytes").map(|bytes| Condition::Bytes(offset, bytes.value.into_bytes()));
    let field = table.text("field");
    let is = table.text("is");
    let [least, most] =
        ["at_least", "at_most"].map(|key| table.float(key, f64::MIN).map(|limit| limit.value));
    let value = match (&field, is, least, most) {
        (None, None, None, None) => None,
        (Some(field), Some(text), None, None) => Some(Condition::text(&field.value, &text.value)),
        (Some(field), None, least, most) if least.is_some() || most.is_some() => {
            let range = least.unwrap_or(f64::MIN)..=most.unwrap_or(f64::MAX);
            Some(Condition::number(&field.value, range))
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

    fn problems(filter: &str) -> Vec<String> {
        let text = format!("[dataplane]\n[[filter]]\nname = \"errors\"\nport = 514\n{filter}");
        let document = Document::parse("node.toml", &text);
        _ = document.table("dataplane");
        FilterConfig::read(&document);
        document.finish().into_iter().map(|problem| problem.message).collect()
    }

    #[test]
    fn mistakes_are_reported() {
        assert_eq!(problems("contains = \"error\"\n"), [""; 0]);
        assert_eq!(problems("bytes = \"<3>\"\nfield = \"level\"\nis = \"error\"\n"), [""; 0]);
        assert_eq!(problems("field = \"status\"\nat_least = 500\n"), [""; 0]);
        assert_eq!(problems(""), ["the filter has no condition"]);
        let incomplete = problems("contains = \"error\"\nfield = \"status\"\n");
        assert_eq!(incomplete, ["the condition on a field is not complete"]);
        let topic = problems("contains = \"error\"\ntopic = \"errors\"\n");
        assert_eq!(topic, ["`topic` in [[filter]] needs Kafka"]);
    }
}
