//! Values of any bytes: the quick check of a predicate drops no record that matches, and schemas never panic.
#![no_main]

use std::sync::{Arc, LazyLock};

use libfuzzer_sys::fuzz_target;
use stream::schema::{Id, Schema, Schemas};
use stream::{Predicate, Record};

const EXPRESSIONS: [&str; 6] = [
    "headers['a'] == 'x'",
    "value.a == 5",
    "value.a.b > -3 && value.c < 7",
    "value.a == 'x' && key == 'k'",
    "value.a.startsWith('ab') || value.c <= 1",
    "value.contains('ab')",
];

static PREDICATES: LazyLock<[Predicate; 6]> =
    LazyLock::new(|| EXPRESSIONS.map(|text| Predicate::compile(text).expect("a predicate")));

static SCHEMAS: LazyLock<Schemas> = LazyLock::new(|| {
    let avro = r#"{"type": "record", "name": "A", "fields": [{"name": "a", "type": ["int", "string", "A", {"type": "map", "values": "A"}]}]}"#;
    let protobuf = r#"syntax = "proto3"; import "google/protobuf/any.proto"; import "google/protobuf/struct.proto";
        import "google/protobuf/timestamp.proto";
        message A { google.protobuf.Any d = 4; google.protobuf.Value e = 5; google.protobuf.Timestamp f = 6; A a = 1; int32 b = 2; map<string, A> c = 3; message B { string a = 1; } }"#;
    let compile = |kind, text| Some(Arc::new(Schema::compile(kind, text, &[]).expect("a schema")));
    [(Id::Value(0), compile("AVRO", avro)), (Id::Value(1), compile("PROTOBUF", protobuf))].into()
});

fuzz_target!(|data: &[u8]| {
    let record = Record { key: Some(b"k"), value: Some(data), headers: data, ..Record::default() };
    for (text, predicate) in EXPRESSIONS.iter().zip(&*PREDICATES) {
        for schemas in [None, Some(&*SCHEMAS)] {
            let matcher = predicate.matcher().with_schemas(schemas);
            assert_eq!(matcher.keeps(record), matcher.evaluate(record) == Ok(true), "{text}");
        }
    }
    if let Ok(text) = std::str::from_utf8(data) {
        drop(["AVRO", "PROTOBUF"].map(|kind| Schema::compile(kind, text, &[])));
    }
});
