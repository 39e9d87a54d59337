//! Walks through a JSON object without allocating. `serde_json` cannot do that: it allocates for nested values, escapes and errors.
//!
//! The scanner accepts only what `serde_json` accepts. It also refuses a few rare forms of valid JSON: an escape in the name of a member
//! of the outermost object, deep nesting, and huge numbers. A caller must leave a refused object to `serde_json`.

use arrayvec::ArrayString;

/// Maximum number of nested objects and arrays.
const MAX_DEPTH: usize = 32;
/// Maximum length of a number. With [`MAX_EXPONENT_LEN`], it keeps each number in the range of `f64`.
const MAX_NUMBER_LEN: usize = 100;
/// Maximum number of digits in an exponent.
const MAX_EXPONENT_LEN: usize = 2;

/// Calls `visit` with the name and the JSON of each member of an object. Returns `None` if the object is refused, even after some calls.
pub(crate) fn each_member<'j>(json: &'j str, mut visit: impl FnMut(&'j str, &'j str)) -> Option<()> {
    let mut scanner = Scanner { json, position: 0 };
    scanner.skip_whitespace();
    scanner.expect(b'{')?;
    scanner.items(b'}', |scanner| {
        let name = scanner.name()?;
        if name.contains('\\') {
            return None;
        }
        let start = scanner.position;
        scanner.value(1)?;
        visit(name, &json[start..scanner.position]);
        Some(())
    })?;
    scanner.skip_whitespace();
    scanner.rest().is_empty().then_some(())
}

/// Appends the content of a JSON string to `text`, with its escapes replaced. Returns `None` if it does not fit.
pub(crate) fn unescape<const N: usize>(content: &str, text: &mut ArrayString<N>) -> Option<()> {
    let mut rest = content;
    while let Some((plain, escape)) = rest.split_once('\\') {
        let mut scanner = Scanner { json: escape, position: 0 };
        text.try_push_str(plain).ok()?;
        text.try_push(scanner.escape()?).ok()?;
        rest = &escape[scanner.position..];
    }
    text.try_push_str(rest).ok()
}

/// A position in JSON. A method that returns `None` has refused the JSON.
struct Scanner<'j> {
    json: &'j str,
    position: usize,
}

impl<'j> Scanner<'j> {
    fn rest(&self) -> &'j [u8] {
        &self.json.as_bytes()[self.position..]
    }

    fn next(&mut self) -> Option<u8> {
        let byte = *self.rest().first()?;
        self.position += 1;
        Some(byte)
    }

    /// Skips `byte`, and returns whether it was there.
    fn skip(&mut self, byte: u8) -> bool {
        let is_there = self.rest().first() == Some(&byte);
        self.position += usize::from(is_there);
        is_there
    }

    fn expect(&mut self, byte: u8) -> Option<()> {
        self.skip(byte).then_some(())
    }

    /// Returns the number of skipped bytes.
    fn skip_while(&mut self, is_skipped: impl Fn(&u8) -> bool) -> usize {
        let len = self.rest().iter().take_while(|byte| is_skipped(byte)).count();
        self.position += len;
        len
    }

    fn skip_whitespace(&mut self) {
        self.skip_while(|byte| matches!(byte, b' ' | b'\t' | b'\n' | b'\r'));
    }

    /// Skips a value that is inside of `depth` objects and arrays.
    fn value(&mut self, depth: usize) -> Option<()> {
        if depth > MAX_DEPTH {
            return None;
        }
        if self.skip(b'{') {
            return self.items(b'}', |scanner| {
                scanner.name()?;
                scanner.value(depth + 1)
            });
        }
        if self.skip(b'[') {
            return self.items(b']', |scanner| scanner.value(depth + 1));
        }
        match self.rest().first()? {
            b'"' => self.string().map(drop),
            b't' => self.word("true"),
            b'f' => self.word("false"),
            b'n' => self.word("null"),
            _ => self.number(),
        }
    }

    /// Reads the items of an object or array with `item`, up to and including its `closing` bracket.
    fn items(&mut self, closing: u8, mut item: impl FnMut(&mut Self) -> Option<()>) -> Option<()> {
        self.skip_whitespace();
        if self.skip(closing) {
            return Some(());
        }
        loop {
            item(self)?;
            self.skip_whitespace();
            if self.skip(closing) {
                return Some(());
            }
            self.expect(b',')?;
            self.skip_whitespace();
        }
    }

    /// Returns the name of a member, and moves to its value.
    fn name(&mut self) -> Option<&'j str> {
        let name = self.string()?;
        self.skip_whitespace();
        self.expect(b':')?;
        self.skip_whitespace();
        Some(name)
    }

    /// Returns the content of a string, with its escapes.
    fn string(&mut self) -> Option<&'j str> {
        self.expect(b'"')?;
        let start = self.position;
        loop {
            // Most strings are so short that a vectorized search would take longer.
            self.skip_while(|byte| !matches!(byte, b'"' | b'\\' | ..b' '));
            match self.next()? {
                b'"' => return Some(&self.json[start..self.position - 1]),
                b'\\' => _ = self.escape()?,
                _ => return None,
            }
        }
    }

    /// Returns the character of an escape whose backslash has been read.
    fn escape(&mut self) -> Option<char> {
        match self.next()? {
            byte @ (b'"' | b'\\' | b'/') => Some(byte.into()),
            b'b' => Some('\u{8}'),
            b'f' => Some('\u{c}'),
            b'n' => Some('\n'),
            b'r' => Some('\r'),
            b't' => Some('\t'),
            b'u' => self.unicode_escape(),
            _ => None,
        }
    }

    fn unicode_escape(&mut self) -> Option<char> {
        let first = self.code_unit()?;
        if let Some(character) = char::from_u32(first.into()) {
            return Some(character);
        }
        // The first unit is a surrogate, so a second one must follow.
        self.word("\\u")?;
        char::decode_utf16([first, self.code_unit()?]).next()?.ok()
    }

    /// Reads four hexadecimal digits.
    fn code_unit(&mut self) -> Option<u16> {
        (0..4).try_fold(0, |unit, _| Some(unit << 4 | char::from(self.next()?).to_digit(16)? as u16))
    }

    fn word(&mut self, word: &str) -> Option<()> {
        word.bytes().try_for_each(|byte| self.expect(byte))
    }

    fn number(&mut self) -> Option<()> {
        let start = self.position;
        self.skip(b'-');
        if !self.skip(b'0') {
            self.digits()?;
        }
        if self.skip(b'.') {
            self.digits()?;
        }
        if self.skip(b'e') || self.skip(b'E') {
            _ = self.skip(b'+') || self.skip(b'-');
            if self.digits()? > MAX_EXPONENT_LEN {
                return None;
            }
        }
        (self.position - start <= MAX_NUMBER_LEN).then_some(())
    }

    /// Skips at least one digit, and returns their number.
    fn digits(&mut self) -> Option<usize> {
        let count = self.skip_while(u8::is_ascii_digit);
        (count > 0).then_some(count)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;
    use serde_json::{Map, Value};

    use super::*;
    use crate::predicate::samples::{damaged, object};

    fn members(json: &str) -> Option<Vec<(&str, &str)>> {
        let mut members = Vec::new();
        each_member(json, |name, value| members.push((name, value)))?;
        Some(members)
    }

    fn assert_read_as_by_serde(json: &str, members: Vec<(&str, &str)>) {
        let parse = |(name, value): (&str, &str)| (name.to_owned(), serde_json::from_str(value).unwrap());
        let object: Map<String, Value> = members.into_iter().map(parse).collect();
        assert_eq!(serde_json::from_str(json).ok(), Some(object), "{json}");
    }

    #[test]
    fn invalid_values_are_refused() {
        let deep = "[".repeat(200) + &"]".repeat(200);
        let long = "9".repeat(400);
        let numbers = ["01", "1.", ".5", "+1", "-", "1e", "1e999", &long];
        let strings = ["\"\n\"", r#""\x""#, r#""\u+123""#, r#""\ud800""#, r#""\udc00\ud800""#, r#""\ü""#];
        for value in [&numbers[..], &strings, &["", "tru", "[1,]", "{1:2}", "1,", "1}", &deep]].concat() {
            assert_eq!(members(&format!(r#"{{"a":{value}}}"#)), None, "{value}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), cases: 2000, ..ProptestConfig::default() })]

        #[test]
        fn an_ordinary_object_is_accepted(json in object()) {
            assert_read_as_by_serde(&json, members(&json).unwrap());
        }

        #[test]
        fn an_accepted_object_is_valid(bytes in damaged(object())) {
            let json = String::from_utf8_lossy(&bytes);
            if let Some(members) = members(&json) {
                assert_read_as_by_serde(&json, members);
            }
        }

        #[test]
        fn escapes_are_replaced(content in r#"(a|ü|\\["\\/bfnrt]|\\u00[0-9a-fA-F]{2}|\\ud83d\\ude00){0,9}"#) {
            let mut text = ArrayString::<40>::new();
            unescape(&content, &mut text).unwrap();
            prop_assert_eq!(text.as_str(), serde_json::from_str::<String>(&format!("\"{content}\"")).unwrap());
        }
    }
}
