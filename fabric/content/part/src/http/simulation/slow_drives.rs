//! A drive that is slower than the origin gets all chunks of a first read, and holds no small file back.

use tokio::time::Instant;

use super::file::File;
use super::fleet::{LARGE_FILE, LENGTH};
use super::{SECOND, with_keys};

#[test]
fn a_second_read_costs_the_origin_no_bytes() {
    with_keys("", async |fleet, mut random| {
        let write_time = SECOND / random.u32(2..10);
        fleet.world.nodes()[0].disk.set_write_time(write_time);
        fleet.fetch(0, LARGE_FILE).await;
        assert_eq!(fleet.chunks_on_disk(0), LENGTH.div_ceil(1 << 20));
        let sent = fleet.server.sent_bytes();
        fleet.restart(0);
        fleet.fetch(0, LARGE_FILE).await;
        assert_eq!(fleet.server.sent_bytes(), sent);
    });
}

#[test]
fn a_file_of_one_chunk_does_not_wait_for_the_drive() {
    with_keys("", async |fleet, _| {
        fleet.world.nodes()[0].disk.set_write_time(60 * SECOND);
        let start = Instant::now();
        for path in (0..20).map(|number| format!("/{number}")) {
            fleet.server.put(&path, File::private(1 << 20));
            fleet.fetch(0, &path).await;
        }
        assert!(start.elapsed() < 60 * SECOND);
    });
}
