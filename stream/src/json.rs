//! Fields of JSON, found without parsing it.

pub(crate) mod scanner;

use memchr::memmem::Finder;

/// Makes what finds a field by its name.
pub(crate) fn field(name: &str) -> Finder<'static> {
    Finder::new(&format!("\"{name}\"")).into_owned()
}

/// Returns what follows each field of this name, in whatever object it is. Names with escaped characters are not found.
pub(crate) fn values<'j>(json: &'j [u8], field: &'j Finder<'_>) -> impl Iterator<Item = &'j [u8]> {
    places(json, field).filter_map(|place| value_at(json, place, field))
}

/// Returns each place at which the name of a field occurs.
pub(crate) fn places(json: &[u8], field: &Finder<'_>) -> impl Iterator<Item = usize> {
    // `Finder::find_iter` would copy the finder.
    let mut from = 0;
    std::iter::from_fn(move || {
        let place = from + field.find(&json[from..])?;
        from = place + 1;
        Some(place)
    })
}

/// Returns what follows the field, if its name begins at `place`.
#[inline]
pub(crate) fn value_at<'j>(json: &'j [u8], place: usize, field: &Finder<'_>) -> Option<&'j [u8]> {
    let behind = json.get(place..)?.strip_prefix(field.needle())?.trim_ascii_start();
    Some(behind.strip_prefix(b":")?.trim_ascii_start())
}

/// Returns the number at the beginning of `value` as text; empty if there is none.
pub(crate) fn number(value: &[u8]) -> &str {
    let is_other = |byte: &u8| !matches!(byte, b'0'..=b'9' | b'-' | b'+' | b'.' | b'e' | b'E');
    let end = value.iter().position(is_other).unwrap_or(value.len());
    std::str::from_utf8(&value[..end]).unwrap_or_default()
}
