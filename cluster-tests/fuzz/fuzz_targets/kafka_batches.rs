//! Record batches of any bytes: no panic, and a filter keeps the place of the last batch.
#![no_main]

use libfuzzer_sys::fuzz_target;
use stream::Record;
use stream::batch::{batches, filter};

fuzz_target!(|data: &[u8]| {
    let end = |data: &[u8]| batches(data).last().map(|batch| batch.next_offset());
    let filtered = filter(&data.to_vec().into(), &|_: Record<'_>| true);
    assert_eq!(filtered.consumed > 0, end(data).is_some());
    assert_eq!(end(&data[..filtered.consumed]), end(&filtered.batches));
});
