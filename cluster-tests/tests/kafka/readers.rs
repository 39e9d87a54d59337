//! Consumers of Java and librdkafka that read the same records directly and through the node. The direct ones are the oracle.

use std::fs::File;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use cluster_tests::kafka::{client_in, java};
use cluster_tests::wait;

use crate::{BROKER, NODE, PATIENCE};

/// The value of the records that views keep.
pub(crate) const MATCH: &str = "{\"status\": 500}";
pub(crate) const JAVA: &str = "java";
const LIBRDKAFKA: &str = "librdkafka";
pub(crate) const BOTH: &[&str] = &[JAVA, LIBRDKAFKA];

/// The way in which a consumer reads a topic.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Access {
    Direct,
    Node,
    /// Through the node, from the view `TOPIC.errors`.
    View,
}

/// The consumers of one check: in each library, one for each access.
pub(crate) struct Reading {
    /// One word, which begins the names of the consumers.
    pub(crate) name: &'static str,
    pub(crate) topic: &'static str,
    pub(crate) libraries: &'static [&'static str],
    pub(crate) accesses: &'static [Access],
    /// Without a group, the consumers read from the start, until their lag is 0.
    pub(crate) group: Option<&'static str>,
    pub(crate) commits: bool,
    /// The key of the record after which a group stops.
    pub(crate) last_key: String,
    /// The key of the record after which a group stops in the view.
    pub(crate) last_match: String,
}

impl Reading {
    fn select<'a>(&self, libraries: &'a [Library]) -> impl Iterator<Item = &'a Library> {
        libraries.iter().filter(|library| self.libraries.contains(&library.name))
    }

    fn consumer(&self, access: Access) -> String {
        format!("{}-{access:?}", self.name)
    }

    fn last_key(&self, access: Access) -> &str {
        if access == Access::View { &self.last_match } else { &self.last_key }
    }
}

/// The program that runs the consumers of one library.
struct Library {
    name: &'static str,
    program: Child,
    output: PathBuf,
}

impl Library {
    fn start(name: &'static str, folder: &Path, mut command: Command) -> Self {
        let output = folder.join(format!("{name}.out"));
        command.stdin(Stdio::piped()).stdout(File::create(&output).unwrap());
        command.stderr(File::create(output.with_extension("err")).unwrap());
        Self { name, program: command.spawn().unwrap(), output }
    }

    /// Returns the lines that a consumer has printed, without its name.
    fn lines(&self, consumer: &str) -> Vec<String> {
        let prefix = format!("{consumer} ");
        let output = std::fs::read_to_string(&self.output).unwrap();
        output.lines().filter_map(|line| line.strip_prefix(&prefix)).map(str::to_owned).collect()
    }
}

impl Drop for Library {
    fn drop(&mut self) {
        _ = self.program.kill();
        _ = self.program.wait();
    }
}

/// Both libraries, and the differences between their consumers so far.
pub(crate) struct Readers {
    libraries: [Library; 2],
    pub(crate) differences: Vec<String>,
}

impl Readers {
    pub(crate) fn start(folder: &Path) -> Self {
        let source = concat!(env!("CARGO_MANIFEST_DIR"), "/clients/kafka/Readers.java");
        let libraries = [
            Library::start(JAVA, folder, java(None, source, &[]).unwrap()),
            Library::start(LIBRDKAFKA, folder, client_in(None, "readers.py").unwrap()),
        ];
        Self { libraries, differences: Vec::new() }
    }

    /// Starts the consumers.
    pub(crate) fn begin(&self, reading: &Reading) {
        for library in reading.select(&self.libraries) {
            for &access in reading.accesses {
                let consumer = reading.consumer(access);
                let server = if access == Access::Direct { BROKER } else { NODE };
                let suffix = if access == Access::View { ".errors" } else { "" };
                let group =
                    reading.group.map_or("-".into(), |group| format!("{group}-{}-{access:?}", library.name));
                let commits = reading.commits;
                let last_key = reading.last_key(access);
                let mut input = library.program.stdin.as_ref().unwrap();
                writeln!(input, "{consumer} {server} {}{suffix} {group} {commits} {last_key}", reading.topic)
                    .unwrap();
            }
        }
    }

    /// Waits until the consumers with these accesses have printed a line with `word`. A timeout counts as a difference.
    pub(crate) fn wait_for(&mut self, reading: &Reading, accesses: &[Access], word: &str) {
        let mut late = Vec::new();
        let outcome = wait::until_true(word, PATIENCE, || {
            late.clear();
            for library in reading.select(&self.libraries) {
                for consumer in accesses.iter().map(|access| reading.consumer(*access)) {
                    if !library.lines(&consumer).iter().any(|line| line.split(' ').any(|one| one == word)) {
                        late.push(format!("{} {consumer}", library.name));
                    }
                }
            }
            late.is_empty()
        });
        if outcome.is_err() {
            self.differences.push(format!("{} never printed `{word}`", late.join(", ")));
        }
    }

    /// Waits for the end of the consumers, and notes those whose records differ from the direct consumer's.
    ///
    /// Java's direct consumer must have got `keys`, which shows that the log has the intended history. That of librdkafka may get fewer,
    /// because it does not check a committed offset for truncation.
    pub(crate) fn finish(&mut self, reading: &Reading, keys: &[String]) {
        self.wait_for(reading, reading.accesses, "closed");
        for library in reading.select(&self.libraries) {
            let records = |access| {
                let mut lines = library.lines(&reading.consumer(access));
                lines.retain(|line| line != "closed" && line != "revoked");
                lines
            };
            let direct = records(Access::Direct);
            if library.name == JAVA {
                assert_eq!(keys_of(&direct), keys, "{}", reading.name);
            }
            for &access in reading.accesses {
                let mut expected = direct.clone();
                expected.retain(|record| access != Access::View || record.ends_with(MATCH));
                let got = records(access);
                if got != expected {
                    self.differences.push(format!(
                        "{} {} got {} records instead of {}: {}",
                        library.name,
                        reading.consumer(access),
                        got.len(),
                        expected.len(),
                        keys_of(&got).join(" ")
                    ));
                }
            }
        }
    }

    /// Starts the consumers, and finishes them.
    pub(crate) fn compare(&mut self, reading: &Reading, keys: &[String]) {
        self.begin(reading);
        self.finish(reading, keys);
    }
}

fn keys_of(records: &[String]) -> Vec<&str> {
    records.iter().map(|record| record.split(' ').nth(1).unwrap()).collect()
}
