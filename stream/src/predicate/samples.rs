//! Random JSON and random predicates for property tests. They have few names and values, so that comparisons are often true.

use proptest::prelude::*;
use proptest::sample::{Index, select};

const NAMES: [&str; 3] = ["a", "b", "c"];
const JSON_SCALARS: [&str; 23] = [
    "null",
    "true",
    "false",
    "0",
    "-0",
    "4",
    "5",
    "-5",
    "5.0",
    "0.1",
    "5e-1",
    "1E+19",
    "9007199254740993",
    "-9223372036854775808",
    "18446744073709551615",
    r#""""#,
    r#""5""#,
    r#""0.5""#,
    r#""NaN""#,
    r#""ab""#,
    r#""a\u0062""#,
    r#""\/b\n""#,
    r#""ü\ud83d\ude00""#,
];
const CEL_STRINGS: [&str; 8] = ["''", "'5'", "'a'", "'ab'", "'b'", "'/b\\n'", "'ü'", "'\u{fffd}'"];
const CEL_OTHER_LITERALS: [&str; 13] =
    ["null", "true", "false", "0", "4", "5", "-5", "5u", "5.0", "0.1", "0.5", "9007199254740992.0", "b'a'"];
const FIELDS: [&str; 7] =
    ["value.a", "value.a", "value.b", "value.a.b", "value['c']", "value.b['a'].c", "value"];

fn object_of(value: impl Strategy<Value = String>) -> impl Strategy<Value = String> {
    let member = (select(&NAMES[..]), select(&["", " ", "\n\t"][..]), value)
        .prop_map(|(name, space, value)| format!("{space}\"{name}\"{space}:{space}{value}{space}"));
    prop::collection::vec(member, 0..6).prop_map(|members| format!("{{{}}}", members.join(",")))
}

/// Valid JSON objects.
pub(crate) fn object() -> impl Strategy<Value = String> {
    let scalar = select(&JSON_SCALARS[..]).prop_map(str::to_owned);
    let value = scalar.clone().prop_recursive(3, 12, 3, |inner| {
        let array =
            prop::collection::vec(inner.clone(), 0..3).prop_map(|items| format!("[{}]", items.join(", ")));
        prop_oneof![array, object_of(inner)]
    });
    object_of(prop_oneof![scalar, value])
}

/// Texts in which up to two bytes are replaced or removed. Half of them stay intact.
pub(crate) fn damaged(text: impl Strategy<Value = String>) -> impl Strategy<Value = Vec<u8>> {
    let change = (any::<Index>(), prop::option::of(select(&b"\"\\{}[],: 0e.u\0\x0c\xff"[..])));
    let changes = prop_oneof![Just(Vec::new()), prop::collection::vec(change, 1..3)];
    (text, changes).prop_map(|(text, changes)| {
        let mut bytes = text.into_bytes();
        for (index, byte) in changes {
            if !bytes.is_empty() {
                let position = index.index(bytes.len());
                bytes.splice(position..=position, byte);
            }
        }
        bytes
    })
}

/// Expressions on the fields of `value`, and on these variables.
pub(super) fn expression(variables: &[&'static str]) -> impl Strategy<Value = String> + use<> {
    let name = select([&FIELDS[..], variables].concat());
    let form = select(&["X", "X", "X", "X", "X", "int(X)", "double(X)", "X % 2", "int(X) % -1", "X % 0"][..]);
    let operand = (form, name).prop_map(|(form, name)| form.replace('X', name)).boxed();
    let literal = select([&CEL_STRINGS[..], &CEL_OTHER_LITERALS].concat());
    let comparison = select(&["==", "!=", "<", "<=", ">", ">="][..]);
    let search = select(&["contains", "startsWith", "endsWith"][..]);
    let test = prop_oneof![
        3 => (operand.clone(), comparison.clone(), literal.clone()).prop_map(|(x, sign, y)| format!("{x} {sign} {y}")),
        1 => (literal.clone(), comparison, operand.clone()).prop_map(|(x, sign, y)| format!("{x} {sign} {y}")),
        1 => (operand.clone(), literal.clone(), literal).prop_map(|(x, y, z)| format!("{x} in [{y}, {z}]")),
        2 => (operand.clone(), search, select(&CEL_STRINGS[..])).prop_map(|(x, name, y)| format!("({x}).{name}({y})")),
        1 => select(&["has(value.a)", "has(value.a.b)", "has(value.b.a.c)", "true", "false", "size(value.a) > 1"][..])
            .prop_map(str::to_owned),
        1 => operand,
    ];
    test.prop_recursive(3, 6, 2, |inner| {
        prop_oneof![
            (inner.clone(), select(&["&&", "||"][..]), inner.clone())
                .prop_map(|(x, sign, y)| format!("({x}) {sign} ({y})")),
            inner.prop_map(|x| format!("!({x})")),
        ]
    })
}
