//! Client libraries bring tests of their own. Each test must have the same outcome at a pool of three servers as at one memcached.
//!
//! `ops/setup test-all` fetches the tests with the packages of the libraries.

use std::collections::BTreeMap;
use std::net::SocketAddrV4;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use cluster_tests::loopback::Service;
use cluster_tests::proxied::Proxied;
use cluster_tests::rack::{Process, find_program};
use cluster_tests::scratch::Scratch;

/// The time limit for one run of a library's test suite.
const DEADLINE: Duration = Duration::from_secs(900);
/// The number of further runs that a failed test with a TTL of one second gets.
const RETRIES: usize = 4;

/// The tests of a library in Python.
struct Suite {
    name: &'static str,
    /// Where its tests are, below the folder of all suites.
    folder: &'static str,
    /// The path of the suite's tests, relative to `folder`.
    tests: &'static str,
    /// Whether pytest, too, is told the address. If not, the suite reads it from the environment.
    takes_address: bool,
    /// Tests that pass at memcached, at least. Fewer mean that the suite itself is broken.
    least: usize,
    /// Tests that store an item for one second, and expect to read it. memcached's clock counts whole seconds, so the item expires
    /// at the next tick: a read 20 ms later misses it once in 50 times, also at a plain memcached.
    one_second_ttl: &'static [&'static str],
}

const PYLIBMC: Suite = Suite {
    name: "pylibmc",
    folder: "pylibmc",
    tests: "tests",
    takes_address: false,
    least: 700,
    one_second_ttl: &[
        "test_expired",
        "test_expire_applies_to_a_created_key_only",
        "test_time_is_still_honored",
        "test_touch",
    ],
};
const PYMEMCACHE: Suite = Suite {
    name: "pymemcache",
    folder: "python/pymemcache/test",
    tests: "test_integration.py",
    takes_address: true,
    least: 50,
    one_second_ttl: &[],
};

#[test]
fn long_pylibmc() {
    has_the_same_outcomes(&PYLIBMC);
}

#[test]
fn long_pymemcache() {
    has_the_same_outcomes(&PYMEMCACHE);
}

fn has_the_same_outcomes(suite: &Suite) {
    let scratch = Scratch::new(suite.name).unwrap();
    let memcached = Service::memcached("memcached", scratch.path()).unwrap();
    let (expected, log) = suite.run(memcached.address(), scratch.path());
    let passed = expected.values().filter(|outcome| *outcome == "PASSED").count();
    assert!(passed >= suite.least, "only {passed} tests passed at memcached:\n{log}");

    let pool = Proxied::start(&format!("{}-pool", suite.name), 3, "").unwrap();
    let run = |address| suite.run(address, scratch.path());
    for (found, log) in [run(pool.address()), crate::in_kernel::over_faulty_link(run)] {
        let differs = |(test, outcome): &(&String, &String)| found.get(*test) != Some(*outcome);
        let differences: Vec<_> = expected.iter().filter(differs).collect();
        assert!(differences.is_empty(), "these had another outcome at memcached: {differences:#?}\n{log}");
    }
}

impl Suite {
    /// The outcome of each test at this server, such as `PASSED`, and the end of the log.
    fn run(&self, server: SocketAddrV4, directory: &Path) -> (BTreeMap<String, String>, String) {
        let (mut outcomes, log) = self.pytest(self.tests, server, directory);
        for (test, outcome) in outcomes.iter_mut().filter(|(test, _)| self.has_one_second_ttl(test)) {
            for _ in 0..RETRIES {
                if outcome != "FAILED" {
                    break;
                }
                println!("{test} failed at {server}, and runs again: its item may have expired at once");
                *outcome = self.pytest(test, server, directory).0.remove(test).unwrap();
            }
        }
        (outcomes, log)
    }

    /// Whether a test, such as `tests/test_a.py::Class::test_b[binary]`, is in [`one_second_ttl`](Self::one_second_ttl).
    fn has_one_second_ttl(&self, test: &str) -> bool {
        test.split([':', '[']).any(|part| self.one_second_ttl.contains(&part))
    }

    /// Runs pytest once, for these tests.
    fn pytest(
        &self,
        tests: &str,
        server: SocketAddrV4,
        directory: &Path,
    ) -> (BTreeMap<String, String>, String) {
        let suites = cluster_tests::cache().join("client-suites");
        let folder = suites.join(self.folder);
        assert!(folder.is_dir(), "there is no {}; run: ops/setup test-all", folder.display());
        let (host, port) = (server.ip().to_string(), server.port().to_string());
        let mut command = Command::new(find_program("python3").unwrap());
        command.args(["-B", "-m", "pytest", "-rA", "-p", "no:cacheprovider", tests]);
        if self.takes_address {
            command.args(["--server", &host, "--port", &port]);
        }
        command.current_dir(folder).env("PYTHONPATH", suites.join("python"));
        command.env("MEMCACHED_HOST", &host).env("MEMCACHED_PORT", &port);
        let mut process = Process::start("pytest", directory, &mut command).unwrap();
        process.wait_end(DEADLINE).unwrap();
        (process.output().lines().filter_map(outcome).collect(), process.log_tail())
    }
}

/// The test and its outcome in a line of pytest's summary, such as `FAILED test_a.py::test_b - AssertionError`.
fn outcome(line: &str) -> Option<(String, String)> {
    let (outcome, test) = line.split_once(' ')?;
    let test = test.split(" - ").next()?;
    matches!(outcome, "PASSED" | "FAILED" | "ERROR").then(|| (test.to_owned(), outcome.to_owned()))
}
