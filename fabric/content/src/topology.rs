//! Distances between racks, from their names: `site/row/rack`.

use naming::Rack;

/// A group of racks. The numbers are part of the protocol between nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub enum Zone {
    /// One rack.
    Rack = 0,
    /// The racks whose names differ only in the last component.
    Row = 1,
    /// The racks whose names have the same first component. All names without a slash are one site.
    Site = 2,
}

impl Zone {
    /// Returns the name of the zone that a rack is in.
    pub fn of(self, rack: &Rack) -> &str {
        let name = rack.as_str().trim_matches('/');
        match self {
            Self::Rack => name,
            Self::Row => name.rsplit_once('/').unwrap_or_default().0,
            Self::Site => name.split_once('/').unwrap_or_default().0,
        }
    }
}

/// Returns how near two racks are: the number of leading components that their names share. A rack is nearest to itself.
pub fn closeness(one: &Rack, other: &Rack) -> u8 {
    if one == other {
        return u8::MAX;
    }
    let pairs = one.as_str().split('/').zip(other.as_str().split('/'));
    pairs.take_while(|(one, other)| one == other).count() as u8
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whole_components_count() {
        let racks = ["a/1/x", "a/1/y", "a/10/x", "b/1/x", "a"].map(|rack| rack.parse().unwrap());
        assert_eq!(racks.each_ref().map(|rack| closeness(&racks[0], rack)), [u8::MAX, 2, 1, 0, 1]);
    }

    #[test]
    fn a_zone_is_a_prefix_of_the_rack() {
        for (rack, expected) in
            [("/a/1/x", ["a/1/x", "a/1", "a"]), ("a/x", ["a/x", "a", "a"]), ("x", ["x", "", ""])]
        {
            let rack = rack.parse().unwrap();
            assert_eq!([Zone::Rack, Zone::Row, Zone::Site].map(|zone| zone.of(&rack)), expected);
        }
    }
}
