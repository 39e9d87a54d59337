//! The lines about the parts: their troubles, and the figures that each kind names.

use std::collections::BTreeMap;

use node_part::kind::Unit;

use super::Status;
use crate::parts;

const MIB: f64 = (1 << 20) as f64;

/// Returns the bytes per second of all parts, by their place in the status, such as `hdfs/served_bytes`.
pub(super) fn traffic(before: &Status, after: &Status, seconds: f64) -> BTreeMap<String, f64> {
    let mut rates = BTreeMap::new();
    for about in parts::all().iter().map(|kind| kind.about()) {
        for (_, unit, pointer) in about.figures {
            if let (Unit::Traffic, [Some(before), Some(after)]) =
                (unit, [before, after].map(|status| number(status, about.name, pointer)))
            {
                rates.insert(format!("{}{pointer}", about.name), (after - before).max(0.0) / seconds);
            }
        }
    }
    rates
}

/// Returns the lines of all parts.
pub(super) fn lines(status: &Status, traffic: &BTreeMap<String, f64>) -> Vec<String> {
    let mut lines = Vec::new();
    for about in parts::all().iter().map(|kind| kind.about()) {
        let Some(part) = status.parts.iter().find(|part| part.name == about.name) else { continue };
        let show = |(label, unit, pointer): &(&str, Unit, &str)| {
            let value = number(status, &part.name, pointer)?;
            let rate = traffic.get(&format!("{}{pointer}", part.name)).unwrap_or(&0.0);
            Some(match unit {
                Unit::Count => format!("  {label:<20} {value:>9}"),
                Unit::Bytes => format!("  {label:<20} {:>9.1} MiB", value / MIB),
                Unit::Traffic => format!("  {label:<20} {:>9.1} MiB/s", rate / MIB),
            })
        };
        lines.extend(part.lines());
        lines.extend(about.figures.iter().filter_map(show));
    }
    lines
}

fn number(status: &Status, part: &str, pointer: &str) -> Option<f64> {
    let value = status.others.get(part)?.pointer(pointer)?;
    value.as_f64().or_else(|| Some(value.as_array()?.len() as f64))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::PartStatus;

    #[test]
    fn a_part_without_troubles_and_figures_is_shown() {
        let serves = vec!["function wall".to_owned()];
        let part = PartStatus { name: "functions".to_owned(), runs: true, serves, ..PartStatus::default() };
        let status = Status { parts: vec![part], ..Status::default() };
        assert_eq!(lines(&status, &BTreeMap::new()), ["functions  function wall"]);
    }
}
