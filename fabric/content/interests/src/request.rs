//! The names of files, versions and segments.
//!
//! | name | CanBePrefix | Data |
//! |---|---|---|
//! | `FILE` | no | the whole file, if it fits one packet |
//! | `FILE` | yes | the first segment of the newest version |
//! | `FILE/32=metadata` | yes | `FILE/32=metadata/v=N/seg=0`, whose content is the name of the newest version |
//! | `FILE/v=N` | yes | the first segment of that version |
//! | `FILE/v=N/seg=K` | either | that segment |
//!
//! The name of any of these packets may be followed by its implicit digest.

use naming::component::ComponentType;
use naming::tlv::read_integer;
use naming::{Component, NameRef};

use crate::host::Known;
use crate::packet::{Data, Fields, IMPLICIT_DIGEST, Interest, MAX_DATA, SEGMENT, element};
use crate::segment::{CHUNK_LEN, Chunk, segment_len};

const GENERIC: u64 = 8;
const VERSION: u64 = 54;
/// The keyword of Realtime Data Retrieval.
const METADATA: &[u8] = b"metadata";

/// The meaning of an Interest for a worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Lookup<'a> {
    /// The entry that answers it.
    pub subject: Subject<'a>,
    /// The number of the segment, if the subject is a chunk.
    pub segment: u64,
    /// The name without an implicit digest.
    name: &'a [u8],
    can_be_prefix: bool,
    /// The SHA-256 that the whole packet must have.
    pub(crate) digest: Option<&'a [u8]>,
}

/// The key of an entry in a worker's table. Interests with the same subject wait together.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Subject<'a> {
    /// Components as NDN encodes them.
    pub name: &'a [u8],
    /// The part of the content below the name.
    pub part: Part,
}

/// A part of the content below a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Part {
    /// The only packet.
    Packet,
    /// The first segment of the newest version.
    Newest,
    /// The chunk with this index. The name ends with a version.
    Chunk(u64),
}

/// The meaning of a subject for the host.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Wanted<'a> {
    /// The name of the file. All its components are generic.
    pub file: NameRef<'a>,
    /// `None` for the newest version.
    pub version: Option<u64>,
    /// The index of the chunk that the answer is made of.
    pub chunk: u64,
    /// The form of the answer.
    pub form: Form,
}

/// The form in which a file is wanted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    /// One packet with the name of the file.
    Whole,
    /// The name of a version.
    Metadata,
    /// Segments.
    Segments,
}

impl<'a> Lookup<'a> {
    /// Reads the name of an Interest. `None` if no packet can have that name.
    #[inline]
    pub fn read(interest: &Interest<'a>) -> Option<Self> {
        // The last three components, each with its type, its value and the name in front of it.
        let [mut third, mut second, mut last] = [(0, &[][..], &[][..]); 3];
        let (mut name, mut rest) = (interest.name, interest.name);
        while !rest.is_empty() {
            let (kind, value, behind) = element(rest)?;
            (third, second, last) = (second, last, (kind, value, &name[..name.len() - rest.len()]));
            rest = behind;
        }
        let mut digest = None;
        if let (IMPLICIT_DIGEST, value, front) = last {
            (digest, name, last, second) = (Some(value), front, second, third);
        }
        let can_be_prefix = interest.can_be_prefix && digest.is_none();
        let (subject, segment) = match (second.0, last) {
            (VERSION, (SEGMENT, number, version)) => {
                let segment = read_integer(number)?;
                let index = segment / (CHUNK_LEN / segment_len(version)?);
                (Subject { name: version, part: Part::Chunk(index) }, segment)
            }
            (_, (VERSION, ..)) if can_be_prefix => (Subject { name, part: Part::Chunk(0) }, 0),
            (_, (GENERIC, ..)) if can_be_prefix => (Subject { name, part: Part::Newest }, 0),
            _ => (Subject { name, part: Part::Packet }, 0),
        };
        (name.len() <= MAX_DATA).then_some(Self { subject, segment, name, can_be_prefix, digest })
    }

    /// Whether a packet has the wanted name, apart from the digest.
    #[inline]
    pub(crate) fn has_name_of(&self, data: &Data) -> bool {
        if self.can_be_prefix { data.name().starts_with(self.name) } else { data.name() == self.name }
    }
}

impl<'a> Subject<'a> {
    /// Returns what the host has to find. `None` if the name belongs to no file.
    pub fn wanted(&self) -> Option<Wanted<'a>> {
        let mut file = NameRef::from_bytes(self.name).ok()?;
        let (mut version, mut chunk) = (None, 0);
        if let Part::Chunk(index) = self.part {
            (version, chunk) = (Some(file.components().last()?.number(ComponentType::VERSION)?), index);
            file = file.parent()?;
        }
        let mut form = if self.part == Part::Packet { Form::Whole } else { Form::Segments };
        if file.components().last() == metadata() && chunk == 0 {
            (file, form) = (file.parent()?, Form::Metadata);
        }
        // Origins know paths only. A file must not have many names.
        let is_path = file.components().all(|component| component.kind() == ComponentType::GENERIC);
        is_path.then_some(Wanted { file, version, chunk, form })
    }
}

impl Wanted<'_> {
    /// Makes the answer from the wanted chunk of a version. `None` if it does not fit a packet. Metadata needs none of the chunk's bytes.
    pub fn answer(&self, version: u64, chunk: Chunk) -> Option<Known> {
        let versioned = |name: NameRef<'_>| name.numbered(ComponentType::VERSION, version).ok();
        let (name, freshness) = (versioned(self.file)?, chunk.freshness);
        let data = match self.form {
            Form::Whole if chunk.data.len() as u64 != chunk.file_length => None,
            Form::Whole => Data::new(&Fields {
                name: self.file.as_bytes(),
                segment: None,
                freshness,
                content: &chunk.data,
            }),
            Form::Metadata => {
                let mut content = Vec::new();
                name.as_name().write_tlv(&mut content);
                let name = versioned(self.file.child(metadata()?).ok()?.as_name())?;
                Data::new(&Fields {
                    name: name.as_bytes(),
                    segment: Some((0, 0)),
                    freshness,
                    content: &content,
                })
            }
            Form::Segments if self.version.is_none() || chunk.is_one_segment(name.as_bytes()) => {
                chunk.first_segment(name.as_bytes())
            }
            Form::Segments => return Some(Known::Chunk(chunk)),
        };
        data.map(Known::Data)
    }
}

fn metadata() -> Option<Component<'static>> {
    Component::typed(ComponentType::KEYWORD, METADATA).ok()
}

#[cfg(test)]
mod tests {
    use naming::Name;
    use proptest::prelude::*;

    use super::*;

    fn wanted(name: &[u8], can_be_prefix: bool) -> Option<Wanted<'_>> {
        Lookup::read(&Interest { name, can_be_prefix, token: &[], packet: &[] })?.subject.wanted()
    }

    #[test]
    fn names_say_what_is_wanted() {
        use Form::*;
        let digest = format!("/sha256digest={}", "ab".repeat(32));
        for (end, can_be_prefix, expected) in [
            ("", false, Some((None, 0, Whole))),
            ("", true, Some((None, 0, Segments))),
            (&digest[..], true, Some((None, 0, Whole))),
            ("/32=metadata", true, Some((None, 0, Metadata))),
            ("/32=metadata/v=7", true, Some((Some(7), 0, Metadata))),
            ("/32=metadata/v=7/seg=0", false, Some((Some(7), 0, Metadata))),
            ("/v=7", true, Some((Some(7), 0, Segments))),
            ("/v=7/seg=1023", false, Some((Some(7), 0, Segments))),
            (&format!("/v=7/seg=1024{digest}")[..], false, Some((Some(7), 1, Segments))),
            ("/v=7", false, None),
            ("/seg=0", false, None),
            ("/v=7/v=7/seg=0", false, None),
            ("/32=other", true, None),
            ("/32=metadata/v=7/seg=1024", false, None),
        ] {
            let name: Name = format!("/files/o/metadata{end}").parse().unwrap();
            let wanted = wanted(name.as_bytes(), can_be_prefix);
            assert_eq!(wanted.map(|wanted| (wanted.version, wanted.chunk, wanted.form)), expected, "{name}");
            assert!(wanted.is_none_or(|wanted| wanted.file.to_string() == "/files/o/metadata"), "{name}");
        }
    }

    proptest! {
        #[test]
        fn any_name_is_below_its_file(
            components in prop::collection::vec(
                (prop::sample::select(vec![1_u8, 8, 32, 50, 54]), prop::collection::vec(any::<u8>(), 0..9)),
                0..5,
            ),
            rest in prop_oneof![Just(Vec::new()), any::<Vec<u8>>()],
            can_be_prefix: bool,
        ) {
            let encode = |(kind, value): (u8, Vec<u8>)| [vec![kind, value.len() as u8], value].concat();
            let name: Vec<u8> = components.into_iter().flat_map(encode).chain(rest).collect();
            if let Some(wanted) = wanted(&name, can_be_prefix) {
                prop_assert!(name.starts_with(wanted.file.as_bytes()));
            }
        }
    }
}
