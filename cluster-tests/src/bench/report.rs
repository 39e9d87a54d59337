//! What a benchmark found: printed, and kept in files.

use std::path::{Path, PathBuf};
use std::{fs, io};

use clap::Args;
use serde::Serialize;

use super::results::Run;
use super::table::Table;

/// The tables that share a result file.
#[derive(Debug)]
pub struct Section {
    name: String,
    tables: Vec<Table>,
}

impl Section {
    /// Creates the section with the file `NAME.md`. If no table has a row, the section was not measured, and its file is left alone.
    pub fn new(name: &str, tables: impl IntoIterator<Item = Table>) -> Self {
        Self { name: name.to_owned(), tables: tables.into_iter().filter(|table| !table.is_empty()).collect() }
    }
}

/// The results of one call of a benchmark. Its JSON form is what scripts read.
pub trait Report: Serialize {
    /// When, where and how.
    fn run(&self) -> &Run;

    /// Returns the tables, grouped by result file.
    fn sections(&self) -> Vec<Section>;

    /// What could not be measured, and why.
    fn failures(&self) -> Vec<&str> {
        Vec::new()
    }

    /// Everything as Markdown.
    fn to_markdown(&self) -> String {
        let tables: Vec<Table> = self.sections().into_iter().flat_map(|section| section.tables).collect();
        markdown(self.run(), &tables, &self.failures())
    }
}

fn markdown(run: &Run, tables: &[Table], failures: &[&str]) -> String {
    let mut text = run.to_markdown();
    for table in tables {
        text += &format!("\n{table}");
    }
    for failure in failures {
        text += &format!("\nNot measured: {failure}\n");
    }
    text
}

/// Why results are not kept, or not whole.
#[derive(Debug, thiserror::Error)]
pub enum PublishError {
    /// Files cannot be written.
    #[error("the results cannot be written: {0}")]
    Io(#[from] io::Error),
    /// The report says what.
    #[error("not everything could be measured")]
    Incomplete,
}

/// Where results go, as the command line says.
#[derive(Args, Debug)]
pub struct Output {
    /// Write the results as JSON to this file.
    #[arg(long)]
    json: Option<PathBuf>,
    /// Overwrite the files in cluster-tests/results, instead of those in results/local. An incomplete run does not.
    #[arg(long)]
    save: bool,
}

impl Output {
    /// Prints the report, and writes a file for each measured section.
    ///
    /// # Errors
    /// If files cannot be written; and, once they are, if not everything could be measured.
    pub fn publish(&self, report: &impl Report) -> Result<(), PublishError> {
        print!("{}", report.to_markdown());
        if let Some(file) = &self.json {
            let json = serde_json::to_string_pretty(report).map_err(io::Error::from)?;
            fs::write(file, json)?;
        }
        let results = if Path::new("cluster-tests").is_dir() { "cluster-tests/results" } else { "results" };
        let folder = self.write_sections(report, Path::new(results))?;
        eprintln!("saved in {}", folder.display());
        if report.failures().is_empty() { Ok(()) } else { Err(PublishError::Incomplete) }
    }

    /// Writes the files, and returns their folder: `results`, or its folder `local`, which git ignores.
    fn write_sections(&self, report: &impl Report, results: &Path) -> io::Result<PathBuf> {
        let failures = report.failures();
        let folder =
            if self.save && failures.is_empty() { results.to_owned() } else { results.join("local") };
        fs::create_dir_all(&folder)?;
        for Section { name, tables } in report.sections() {
            if !tables.is_empty() {
                let text = markdown(report.run(), &tables, &failures);
                fs::write(folder.join(format!("{name}.md")), format!("# {name}\n\n{text}"))?;
            }
        }
        Ok(folder)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scratch::Scratch;

    #[derive(Serialize)]
    struct Example {
        run: Run,
        failures: Vec<&'static str>,
    }

    impl Report for Example {
        fn run(&self) -> &Run {
            &self.run
        }

        fn sections(&self) -> Vec<Section> {
            let empty = Table::new("Speed", &["GB/s"]);
            let mut measured = empty.clone();
            measured.row(["1.25".to_owned()]);
            vec![Section::new("measured", [measured]), Section::new("skipped", [empty])]
        }

        fn failures(&self) -> Vec<&str> {
            self.failures.clone()
        }
    }

    #[test]
    fn only_a_complete_run_with_save_overwrites_the_sections_that_it_measured() {
        let results = Scratch::new("results").unwrap();
        let read = |file: &str| fs::read_to_string(results.path().join(file)).unwrap();
        let write = |save, failures| {
            let report = Example { run: Run::begin(1), failures };
            Output { json: None, save }.write_sections(&report, results.path()).unwrap();
        };
        for file in ["measured.md", "skipped.md"] {
            fs::write(results.path().join(file), "old").unwrap();
        }

        write(false, vec![]);
        write(true, vec!["no nginx"]);
        assert_eq!(read("measured.md"), "old");
        assert!(read("local/measured.md").contains("Not measured: no nginx"));

        write(true, vec![]);
        assert!(read("measured.md").starts_with("# measured\n\n- Binary: "));
        assert!(read("measured.md").ends_with("| 1.25 |\n"));
        assert_eq!(read("skipped.md"), "old");
    }
}
