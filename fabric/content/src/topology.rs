//! Distances between racks, from their names: `site/row/rack`.

use naming::Rack;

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
}
