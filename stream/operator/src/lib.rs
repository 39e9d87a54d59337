//! Runs a WebAssembly module over the records of a view: any computation that a user wants, in the path of the data.
//!
//! A module exports its `memory` and two functions:
//!
//! ```text
//! allocate(length: i32) -> i32               a place for so many bytes
//! select(records: i32, length: i32) -> i64   reads records there, and returns place << 32 | length of the answer
//! ```
//!
//! All numbers in memory have 32 bits and are little-endian. A missing key or value has the length 0xffffffff.
//!
//! ```text
//! records, each: length of the key, key, length of the value, value
//! answer, for each record that stays: its index, length of a new value or 0xffffffff for the old one, new value
//! ```
//!
//! Each batch gets a new instance, so nothing is left of an earlier one. A module has no access to files, the network or the time.

use stream::Record;
use stream::batch::Change;
use wasmi::{Config, Engine, Linker, Memory, Module, Store, StoreLimits, StoreLimitsBuilder};

/// Bytes of memory that a module may use.
const MAX_MEMORY: usize = 64 << 20;
/// Instructions that a module may run for some batches that are read together: a few seconds.
const MAX_FUEL: u64 = 1_000_000_000;
/// Bytes that a module may return for them.
const MAX_ANSWERS: usize = 16 << 20;
/// Entries of the table that a module may have, for its functions.
const MAX_TABLE: usize = 100_000;
/// The length of what is not there.
const NONE: u32 = u32::MAX;

/// A module that can run.
pub struct Operator {
    engine: Engine,
    module: Module,
}

/// The module cannot be used, or has failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Failure(String);

impl From<wasmi::Error> for Failure {
    fn from(error: wasmi::Error) -> Self {
        Self(error.to_string())
    }
}

impl Operator {
    /// Compiles a module.
    ///
    /// # Errors
    /// If it is no module, or does not export what it should.
    pub fn load(module: &[u8]) -> Result<Self, Failure> {
        let engine = Engine::new(Config::default().consume_fuel(true));
        let module = Module::new(&engine, module)?;
        if let Some(import) = module.imports().next() {
            let (from, name) = (import.module(), import.name());
            return Err(Failure(format!("it imports `{from}.{name}`; a module gets nothing but records")));
        }
        let operator = Self { engine, module };
        // Finds out whether it exports what it should.
        operator.start().select(&[])?;
        Ok(operator)
    }

    /// Begins to look at batches that are read together.
    pub fn start(&self) -> Run<'_> {
        Run { operator: self, fuel: MAX_FUEL, answers: MAX_ANSWERS }
    }
}

/// Looks at batches, within limits for all of them.
pub struct Run<'o> {
    operator: &'o Operator,
    /// Instructions that are left.
    fuel: u64,
    /// Bytes of answers that are left.
    answers: usize,
}

impl Run<'_> {
    /// Returns the records that stay, with changed values.
    ///
    /// # Errors
    /// If the module fails, uses too much memory or time, or returns something else.
    pub fn select(&mut self, records: &[Record<'_>]) -> Result<Vec<Change>, Failure> {
        let input = encode(records);
        let limits =
            StoreLimitsBuilder::new().memories(1).memory_size(MAX_MEMORY).tables(1).table_elements(MAX_TABLE);
        let limits = limits.trap_on_grow_failure(true).build();
        let Operator { engine, module } = self.operator;
        let mut store = Store::new(engine, limits);
        store.limiter(|limits| limits);
        store.set_fuel(self.fuel)?;
        let instance = Linker::new(engine).instantiate_and_start(&mut store, module)?;
        let memory = instance.get_memory(&mut store, "memory");
        let memory = memory.ok_or_else(|| Failure("it exports no `memory`".to_owned()))?;
        let allocate = instance.get_typed_func::<i32, i32>(&mut store, "allocate")?;
        let select = instance.get_typed_func::<(i32, i32), i64>(&mut store, "select")?;
        let length = input.len() as i32;
        let place = allocate.call(&mut store, length)?;
        let outside = || Failure("`allocate` returned an address outside its memory".to_owned());
        memory.write(&mut store, place.cast_unsigned() as usize, &input).map_err(|_| outside())?;
        let answer = select.call(&mut store, (place, length))?.cast_unsigned();
        let wrong = || Failure("`select` returned an unreadable result".to_owned());
        self.fuel = store.get_fuel()?;
        let answer =
            read(&memory, &store, (answer >> 32) as usize, answer as u32 as usize).ok_or_else(wrong)?;
        let left = self.answers.checked_sub(answer.len());
        self.answers = left.ok_or_else(|| Failure(format!("it returned more than {MAX_ANSWERS} bytes")))?;
        decode(answer, records.len()).ok_or_else(wrong)
    }
}

fn read<'m>(memory: &Memory, store: &'m Store<StoreLimits>, place: usize, length: usize) -> Option<&'m [u8]> {
    memory.data(store).get(place..)?.get(..length)
}

fn encode(records: &[Record<'_>]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for field in records.iter().flat_map(|record| [record.key, record.value]) {
        bytes.extend(field.map_or(NONE, |field| field.len() as u32).to_le_bytes());
        bytes.extend(field.unwrap_or_default());
    }
    bytes
}

/// Reads an answer about `count` records. `None` if it is none.
fn decode(mut answer: &[u8], count: usize) -> Option<Vec<Change>> {
    let mut changes: Vec<Change> = Vec::new();
    while !answer.is_empty() {
        let (index, length) = (number(&mut answer)? as usize, number(&mut answer)?);
        let is_next = changes.last().is_none_or(|last| last.index < index);
        if index >= count || !is_next {
            return None;
        }
        let mut value = None;
        if length != NONE {
            let (changed, rest) = answer.split_at_checked(length as usize)?;
            (value, answer) = (Some(changed.to_vec()), rest);
        }
        changes.push(Change { index, value });
    }
    Some(changes)
}

fn number(bytes: &mut &[u8]) -> Option<u32> {
    let (number, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(u32::from_le_bytes(*number))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// A module with this body of `select`. Its parameters are `$at` and `$length`.
    fn module(select: &str) -> Vec<u8> {
        let text = format!(
            "(module (memory (export \"memory\") 2)
               (func (export \"allocate\") (param i32) (result i32) (i32.const 1024))
               (func (export \"select\") (param $at i32) (param $length i32) (result i64) {select}))"
        );
        wat::parse_str(text).unwrap()
    }

    fn run(select: &str, values: &[&str]) -> Result<Vec<Change>, Failure> {
        let record = |value: &&'static str| Record { value: Some(value.as_bytes()), ..Record::default() };
        let values: Vec<&'static str> = values.iter().map(|value| &*value.to_string().leak()).collect();
        Operator::load(&module(select))?.start().select(&values.iter().map(record).collect::<Vec<_>>())
    }

    #[test]
    fn a_module_chooses_and_changes_records() {
        // Keeps the second record, if there is one, with a new value: the first four bytes of its input.
        let select = "(if (i32.eqz (local.get $length)) (then (return (i64.const 0))))
            (i32.store (i32.const 0) (i32.const 1)) (i32.store (i32.const 4) (i32.const 4))
            (i32.store (i32.const 8) (i32.load (i32.add (local.get $at) (i32.const 8))))
            (i64.const 12)";
        let changes = run(select, &["abcd", "other"]).unwrap();
        assert_eq!(changes, [Change { index: 1, value: Some(b"abcd".to_vec()) }]);
        assert!(run(select, &["abcd"]).is_err(), "there is no second record");
    }

    #[test]
    fn a_module_that_fails_says_why() {
        let error = |select: &str| run(select, &["a"]).unwrap_err().to_string();
        assert!(error("(unreachable)").contains("unreachable"));
        assert!(error("(drop (memory.grow (i32.const 2000))) (i64.const 0)").contains("grow"));
        assert!(error("(i64.const -1)").contains("unreadable result"));
        let load = |text: &str| Operator::load(&wat::parse_str(text).unwrap()).err().unwrap().to_string();
        assert_eq!(load("(module)"), "it exports no `memory`");
        let import = load("(module (import \"wasi\" \"open\" (func)))");
        assert_eq!(import, "it imports `wasi.open`; a module gets nothing but records");
        assert!(Operator::load(b"text").is_err());
    }

    #[test]
    fn an_endless_loop_runs_out_of_fuel() {
        // The module loops only if it gets records, so it passes the trial run with which `load` checks it.
        let select = "(loop $on (br_if $on (local.get $length))) (i64.const 0)";
        let operator = Operator::load(&module(select)).unwrap();
        let mut run = Run { fuel: 1_000_000, ..operator.start() };
        let error = run.select(&[Record::default()]).unwrap_err();
        assert!(error.to_string().contains("fuel"), "{error}");
    }

    #[test]
    fn long_a_module_that_never_returns_is_not_loaded() {
        let error = Operator::load(&module("(loop $on (br $on)) (i64.const 0)")).err().unwrap();
        assert!(error.to_string().contains("fuel"), "{error}");
    }

    proptest! {
        #[test]
        fn any_answer_is_read_without_a_panic(answer: Vec<u8>, count in 0..10_usize) {
            let changes = decode(&answer, count).unwrap_or_default();
            prop_assert!(changes.iter().all(|change| change.index < count));
        }
    }
}
