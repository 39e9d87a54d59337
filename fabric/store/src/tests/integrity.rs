//! The hashes in rows of both versions.

use std::os::unix::fs::FileExt as _;

use naming::Digest;
use rocksdb::DB;

use super::*;

/// The bytes of a row before its hashes: slot, sequence, offset and length.
const PLACE_BYTES: usize = 20;
/// The polynomial of CRC-32. Adding it to any bytes of a page leaves the page's checksum as it is.
const POLYNOMIAL: [u8; 5] = [0x41, 0x06, 0x71, 0xdb, 0x01];

/// The release that has written a row.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Release {
    WithoutChecksums,
    WithSeededChecksums,
    Current,
}

/// Gives a chunk of a closed store the rows of a release. Returns the chunk's offset in the file.
fn rewrite_rows(folder: &Path, number: usize, release: Release) -> u64 {
    let index = DB::open_default(folder.join("smartswitch-index")).unwrap();
    let key = [b"n", name(number).as_bytes()].concat();
    let row = index.get(&key).unwrap().unwrap();
    let checksums_key = [b"h", &row[4..16]].concat();
    let bytes = chunk(number).bytes;
    let digest = Digest::of(&bytes);
    if release != Release::Current {
        index.put(&key, [&row[..PLACE_BYTES], digest.as_bytes()].concat()).unwrap();
        index.delete(&checksums_key).unwrap();
    }
    if release == Release::WithSeededChecksums {
        let checksum = |page| crc32fast::hash(&[&digest.as_bytes()[..], page].concat()).to_be_bytes();
        index.put(&checksums_key, Vec::from_iter(bytes.chunks(16 << 10).flat_map(checksum))).unwrap();
    }
    let field = |at: usize| u64::from(u32::from_be_bytes(*row[at..].first_chunk().unwrap()));
    (1 << 20) + field(0) * REGION + field(12)
}

/// Writes a store in which chunks 0 and 1 have a flipped bit, chunk 2 lacks a sector, and chunk 3 is intact.
async fn damaged_store(release: Release) -> TempDir {
    let folder = TempDir::new().unwrap();
    let (store, _) = open(folder.path(), tuning()).await;
    fill(&store, 0..4).await;
    store.close().await;
    let file = OpenOptions::new().write(true).open(folder.path().join("smartswitch-chunks")).unwrap();
    for (number, damage) in [&[0x10][..], &[0x11], &[0; 512], &[]].into_iter().enumerate() {
        file.write_all_at(damage, rewrite_rows(folder.path(), number, release) + 500_000).unwrap();
    }
    folder
}

#[tokio::test]
async fn readers_find_flipped_bits_and_torn_writes_in_rows_of_all_releases() {
    for release in [Release::WithoutChecksums, Release::WithSeededChecksums, Release::Current] {
        let folder = damaged_store(release).await;
        let (store, _) = open(folder.path(), tuning()).await;
        let excerpt = async |number| store.excerpt(name(number).as_name(), 500_000..500_100).await;
        for number in 0..3 {
            assert!(excerpt(number).await.is_none(), "{release:?}: {number}");
            assert!(get(&store, number).await.is_none(), "{release:?}: {number}");
        }
        assert_eq!(excerpt(3).await.is_some(), release != Release::WithoutChecksums);
        assert_eq!(get(&store, 3).await.unwrap().digest(), chunk(3).digest());
        assert_eq!(store.status().counters.damaged, 3);
    }
}

#[tokio::test]
async fn the_scrubber_finds_damage_in_rows_of_both_versions() {
    for release in [Release::WithSeededChecksums, Release::Current] {
        let folder = damaged_store(release).await;
        let (store, _) = open(folder.path(), Tuning { scrub_step: REGION, ..tuning() }).await;
        until(&store, |status| status.counters.scrubbed >= 4).await;
        assert_eq!(store.status().counters.damaged, 3, "{release:?}");
    }
}

#[tokio::test]
async fn only_a_first_chunk_gets_a_digest_and_a_known_one_is_kept() {
    let folder = TempDir::new().unwrap();
    let (store, _) = open(folder.path(), tuning()).await;
    let chunks = [chunk(0), chunk(1), Chunk::checked(chunk(2).bytes, chunk(2).digest())];
    for (number, chunk) in chunks.iter().enumerate() {
        store.put(name(number), chunk.clone(), Keep::Disk);
    }
    until(&store, |status| status.counters.written == 3).await;
    assert_eq!(chunks[1].known_digest(), None);
    let digests = Vec::from_iter(store.unpublished(3).await.iter().map(|stored| stored.digest));
    assert_eq!(digests, [Some(chunk(0).digest()), None, Some(chunk(2).digest())]);
}

#[tokio::test]
async fn equal_checksums_do_not_keep_wrong_bytes_on_disk() {
    let mut forged = chunk(1).bytes.to_vec();
    forged.iter_mut().zip(POLYNOMIAL).for_each(|(byte, change)| *byte ^= change);
    let forged = Chunk::of(forged);
    assert_eq!(forged.checksums(), chunk(1).checksums());

    let folder = TempDir::new().unwrap();
    let (store, _) = open(folder.path(), tuning()).await;
    store.put(name(1), forged, Keep::Disk);
    until(&store, |status| status.counters.written == 1).await;
    fill(&store, [1, 1]).await;
    assert!(get(&store, 1).await == Some(chunk(1)));
    assert_eq!(store.status().counters.equal, 1);
}
