//! How fast one processor filters.

use std::error::Error;
use std::hint::black_box;
use std::time::{Duration, Instant};

use bytes::BytesMut;
use kafka_protocol::indexmap::IndexMap;
use kafka_protocol::records::{Compression, Record, RecordBatchEncoder, RecordEncodeOptions, TimestampType};
use serde::Serialize;
use stream::Predicate;
use stream::batch::filter;

const RECORDS: usize = 10_000;
/// How often and how long each predicate is measured. The median counts.
const TIMES: usize = 9;
const TIME: Duration = Duration::from_millis(200);

/// Millions of records a second, by the kind of predicate. One percent matches.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(crate) struct Speeds {
    /// A text that most records do not have.
    pub(crate) text: f64,
    /// A field that is compared with a number.
    pub(crate) number: f64,
    /// Both.
    pub(crate) both: f64,
}

pub(crate) fn measure() -> Result<Speeds, Box<dyn Error>> {
    let batch = batch()?.freeze();
    let measure = |text: &str| {
        let predicate = Predicate::compile(text)?;
        let (begun, mut records) = (Instant::now(), 0);
        while begun.elapsed() < TIME {
            let matcher = predicate.matcher();
            let filtered = filter(black_box(&batch), &matcher);
            if filtered.kept != RECORDS / 100 {
                return Err(format!("{text} matches {} records", filtered.kept).into());
            }
            records += RECORDS;
        }
        Ok::<_, Box<dyn Error>>(records as f64 / 1e6 / begun.elapsed().as_secs_f64())
    };
    let speed = |text: &str| {
        let mut speeds = (0..TIMES).map(|_| measure(text)).collect::<Result<Vec<_>, _>>()?;
        speeds.sort_by(f64::total_cmp);
        Ok::<_, Box<dyn Error>>(speeds[TIMES / 2])
    };
    Ok(Speeds {
        text: speed(r#"value.path.startsWith("/checkout")"#)?,
        number: speed("value.status >= 500")?,
        both: speed(r#"value.status >= 500 && value.path.startsWith("/checkout")"#)?,
    })
}

/// Records of some 170 bytes.
fn batch() -> Result<BytesMut, Box<dyn Error>> {
    let record = |number: usize| {
        let (status, path) = if number.is_multiple_of(100) { (500, "checkout") } else { (200, "products") };
        let value = format!(
            "{{\"time\": \"2026-01-01T00:00:00Z\", \"host\": \"web-{}\", \"method\": \"GET\", \"path\": \"/{path}/{number}\", \
             \"status\": {status}, \"bytes\": {}, \"agent\": \"Mozilla/5.0 (X11; Linux)\"}}",
            number % 7,
            number * 31 % 10_000,
        );
        Record {
            transactional: false,
            control: false,
            delete_horizon: false,
            partition_leader_epoch: 0,
            producer_id: -1,
            producer_epoch: -1,
            timestamp_type: TimestampType::Creation,
            offset: number as i64,
            sequence: number as i32,
            timestamp: 0,
            key: None,
            value: Some(value.into()),
            headers: IndexMap::new(),
        }
    };
    let records: Vec<Record> = (0..RECORDS).map(record).collect();
    let mut batch = BytesMut::new();
    let options = RecordEncodeOptions { version: 2, compression: Compression::None };
    RecordBatchEncoder::encode(&mut batch, &records, &options)?;
    Ok(batch)
}
