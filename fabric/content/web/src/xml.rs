//! Reads the elements of S3's XML documents one by one, without building a tree.

use quick_xml::Reader;
use quick_xml::escape::unescape;
use quick_xml::events::Event;

/// Maximum number of open elements. It limits the reader's memory. S3 nests four.
const MAX_DEPTH: usize = 64;

/// A complete element. Its attributes are not read.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Element {
    /// The number of its ancestors, so 0 for the root.
    pub(crate) depth: usize,
    /// The name without a namespace prefix.
    pub(crate) name: String,
    /// The text and the CDATA sections outside its children, with references resolved. Whitespace is not trimmed.
    pub(crate) text: String,
}

/// XML that is not well-formed, uses an entity of a DTD, or is nested deeper than [`MAX_DEPTH`].
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct InvalidXml;

/// Yields each element at its end tag, so children come before their parent. It continues after an error if the parser can.
pub(crate) struct Elements<'a> {
    reader: Reader<&'a [u8]>,
    open: Vec<Element>,
}

impl<'a> Elements<'a> {
    pub(crate) fn new(xml: &'a str) -> Self {
        let mut reader = Reader::from_str(xml);
        reader.config_mut().expand_empty_elements = true;
        Self { reader, open: Vec::new() }
    }

    /// Returns the next element, or `None` at the end of the input. An element that is cut off there is not returned.
    fn read(&mut self) -> Result<Option<Element>, InvalidXml> {
        loop {
            match self.reader.read_event().map_err(|_| InvalidXml)? {
                Event::Start(_) if self.open.len() == MAX_DEPTH => {
                    *self = Self::new("");
                    return Err(InvalidXml);
                }
                Event::Start(tag) => {
                    let name = tag.local_name().into_inner().to_owned();
                    self.open.push(Element { depth: self.open.len(), name, text: String::new() });
                }
                Event::End(_) => return self.open.pop().ok_or(InvalidXml).map(Some),
                Event::Text(text) => self.append(&text.xml10_content()),
                Event::CData(section) => self.append(&section.xml10_content()),
                Event::GeneralRef(name) => {
                    self.append(&unescape(&format!("&{};", &*name)).map_err(|_| InvalidXml)?);
                }
                Event::Eof => return Ok(None),
                _ => {}
            }
        }
    }

    fn append(&mut self, text: &str) {
        if let Some(element) = self.open.last_mut() {
            element.text.push_str(text);
        }
    }
}

impl Iterator for Elements<'_> {
    type Item = Result<Element, InvalidXml>;

    fn next(&mut self) -> Option<Self::Item> {
        self.read().transpose()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn reading_ends_at_the_maximum_depth() {
        let nested = |depth| "<a>".repeat(depth) + &"</a>".repeat(depth);
        assert_eq!(Elements::new(&nested(MAX_DEPTH)).flatten().count(), MAX_DEPTH);
        assert_eq!(Vec::from_iter(Elements::new(&nested(MAX_DEPTH + 1))), [Err(InvalidXml)]);
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: proptest::test_runner::RngSeed::Fixed(1), cases: 5000, ..ProptestConfig::default() })]

        #[test]
        fn reading_ends_despite_errors(xml in r#"(<a>|</a>|</b>|<!--|-->|<!\[CDATA\[|\]\]>|<!DOCTYPE|<\?|&#|[<>/&;!?'"\[ aé1]){0,16}"#) {
            prop_assert!(Elements::new(&xml).nth(xml.len()).is_none());
        }
    }
}
