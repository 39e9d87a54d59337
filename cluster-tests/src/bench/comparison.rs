//! Measures several arms in rounds, and reports the same figures for each: as a table, and as JSON.

use std::array;

use serde::Serialize;
use serde_json::{Map, Value, json};

use super::progress::Progress;
use super::spread::{Spread, show};
use super::table::Table;

/// The form of a comparison with `N` figures.
#[derive(Clone, Copy, Debug)]
pub struct Sheet<const N: usize> {
    /// The title of the table.
    pub title: &'static str,
    /// The JSON key for the name of an arm, and the head of its column.
    pub arm: (&'static str, &'static str),
    /// For each figure: its JSON key, the head of its column, and its digits after the point.
    pub figures: [(&'static str, &'static str, usize); N],
}

/// The figures of all rounds. The JSON form is a list with an object for each arm.
#[derive(Debug, Serialize)]
#[serde(transparent)]
pub struct Comparison {
    rows: Vec<Map<String, Value>>,
    #[serde(skip)]
    table: Table,
}

impl<const N: usize> Sheet<N> {
    /// Calls `sample` for each arm in each round, so that other work on the machine disturbs all arms alike.
    ///
    /// # Errors
    /// The first error of `sample`.
    pub fn measure<A: Copy, E>(
        &self,
        rounds: usize,
        arms: &[(&str, A)],
        mut sample: impl FnMut(A, usize) -> Result<[f64; N], E>,
    ) -> Result<Comparison, E> {
        let bar = Progress.bar(self.arm.1, (rounds * arms.len()) as u64);
        let mut samples = vec![Vec::new(); arms.len()];
        for round in 0..rounds {
            for ((_, arm), samples) in arms.iter().zip(&mut samples) {
                samples.push(sample(*arm, round)?);
                bar.inc(1);
            }
        }
        bar.finish_and_clear();

        let rows = arms.iter().zip(&samples).map(|((name, _), samples)| {
            let spreads = array::from_fn(|index| Spread::of(samples.iter().map(|sample| sample[index])));
            (*name, spreads)
        });
        Ok(self.fill(rows))
    }

    /// Reports arms that the caller has measured. Each row has the name of an arm, and its figures in the order of the columns.
    /// A missing figure is `null` in JSON, and a dash in the table.
    pub fn fill<'a>(&self, rows: impl IntoIterator<Item = (&'a str, [Option<Spread>; N])>) -> Comparison {
        let heads = [&[self.arm.1], &self.figures.map(|(_, head, _)| head)[..]].concat();
        let mut comparison = Comparison { rows: Vec::new(), table: Table::new(self.title, &heads) };
        for (name, spreads) in rows {
            let mut row = Map::from_iter([(self.arm.0.to_owned(), json!(name))]);
            let mut cells = vec![name.to_owned()];
            for ((key, _, digits), spread) in self.figures.into_iter().zip(spreads) {
                cells.push(show(spread.as_ref(), digits));
                row.insert(key.to_owned(), json!(spread));
            }
            comparison.rows.push(row);
            comparison.table.row(cells);
        }
        comparison
    }
}

impl Comparison {
    /// Returns the table that a person reads.
    pub fn table(&self) -> Table {
        self.table.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arms_take_turns_and_each_figure_keeps_its_column() {
        let sheet = Sheet { title: "", arm: ("arm", "who"), figures: [("turn", "t", 0), ("size", "s", 1)] };
        let mut turns = 0.0;
        let sample = |size, _| {
            turns += 1.0;
            Ok::<_, ()>([turns, size])
        };
        let comparison = sheet.measure(3, &[("small", 0.5), ("large", 9.0)], sample).unwrap();
        let large = &json!(comparison)[1];
        assert_eq!((&large["arm"], &large["turn"]["rounds"]), (&json!("large"), &json!([2.0, 4.0, 6.0])));
        assert!(comparison.table().to_string().contains("| small | 3 (1..5) | 0.5 (0.5..0.5) |"));
    }

    #[test]
    fn a_missing_figure_keeps_its_key_and_its_column() {
        let sheet = Sheet { title: "", arm: ("arm", "who"), figures: [("old", "o", 0), ("new", "n", 0)] };
        let comparison = sheet.fill([("node", [None, Spread::of([2.0])])]);
        let new = json!({ "median": 2.0, "min": 2.0, "max": 2.0, "rounds": [2.0] });
        assert_eq!(json!(comparison), json!([{ "arm": "node", "old": null, "new": new }]));
        assert!(comparison.table().to_string().contains("| node | - | 2 (2..2) |"));
    }
}
