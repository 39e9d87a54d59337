//! Any file for `stream try`: nothing panics, and input that arrives in pieces gives the same entries.
#![no_main]

use std::io::{BufRead, Read};
use std::ops::ControlFlow;

use libfuzzer_sys::fuzz_target;
use stream::capture::Recording;

fuzz_target!(|input: &[u8]| {
    let (first, second) = input.split_at(input.len() / 2);
    assert_eq!(entries(input), entries(first.chain(second)));
});

/// Returns a description of each entry, and then one of the result.
fn entries(input: impl BufRead) -> Vec<String> {
    let mut entries = Vec::new();
    let result = Recording::open(input).and_then(|recording| {
        recording.read(|entry| {
            entries.push(format!("{entry:?}"));
            ControlFlow::Continue(())
        })
    });
    entries.push(format!("{result:?}"));
    entries
}
