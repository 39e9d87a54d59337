use super::*;

/// What memcached 1.6.45 answered, request by request.
const ANSWERS: &[(&str, &str)] = &[
    ("ms a 3 E1000 c s k\r\nabc\r\n", "HD c1000 s3 ka\r\n"),
    ("ms a 2 MA E1001 s c\r\nde\r\n", "HD s5 c1001\r\n"),
    ("mg a v c C1001\r\n", "HD c1001\r\n"),
    ("mg a v c C7\r\n", "VA 5 c1001\r\nabcde\r\n"),
    ("gets a\r\n", "VALUE a 0 5 1001\r\nabcde\r\nEND\r\n"),
    ("ms a 1 C1000 s\r\n1\r\n", "EX s1\r\n"),
    ("ms a 1 C1001 E5\r\n1\r\n", "HD\r\n"),
    ("cas a 0 0 1 5\r\n2\r\n", "STORED\r\n"),
    ("ms log 2 MA N100 s\r\nbc\r\n", "HD s2\r\n"),
    ("ms log 1 MP N0 T50 s\r\na\r\n", "HD s3\r\n"),
    ("mg log v t\r\n", "VA 3 t100\r\nabc\r\n"),
    ("ms log 1 MR s\r\nz\r\n", "HD s1\r\n"),
    ("ms none 2 MA T100 s\r\nbc\r\n", "NS s2\r\n"),
    ("ms n 2 E5\r\n10\r\n", "HD\r\n"),
    ("ma n E2000 c v\r\n", "VA 2 c2000\r\n11\r\n"),
    ("ma n C2000 E1 c\r\n", "HD c1\r\n"),
    ("ma n C7 v\r\n", "EX\r\n"),
    ("mg n c v\r\n", "VA 2 c1\r\n12\r\n"),
    ("ma made J5 N0 E9 c v\r\n", "VA 1 c9\r\n5\r\n"),
    ("md n I E3000 q\r\n", ""),
    ("mg n c v t\r\n", "VA 2 c3000 t-1 X W\r\n12\r\n"),
    ("md n C3000 x I E3001\r\n", "HD\r\n"),
    ("mg n c v t s f\r\n", "VA 0 c3001 t-1 s0 f0 X W\r\n\r\n"),
    ("ms x 3 F7 T100 E6\r\nabc\r\n", "HD\r\n"),
    ("md x x\r\n", "HD\r\n"),
    ("mg x v s t f c\r\n", "VA 0 s0 t-1 f0 c6\r\n\r\n"),
    ("md x x T50 F3 E8\r\n", "HD\r\n"),
    ("mg x v s t f c\r\n", "VA 0 s0 t50 f3 c8\r\n\r\n"),
    ("mg new N100 E55 c t v\r\n", "VA 0 c55 t100 W\r\n\r\n"),
    ("mg new c v t\r\n", "VA 0 c55 t100 Z\r\n\r\n"),
    ("flush_all\r\n", "OK\r\n"),
    ("mg x v\r\n", "EN\r\n"),
    ("ms x 1 E1\r\n1\r\n", "HD\r\n"),
    ("mg x v c\r\n", "VA 1 c1\r\n1\r\n"),
    ("md x C1\r\n", "HD\r\n"),
    ("md x x\r\n", "NF\r\n"),
];

#[test]
fn clients_choose_the_cas_and_append_to_missing_keys_as_with_memcached() {
    let server = server();
    for (request, expected) in ANSWERS {
        assert_eq!(reply_to(&server, request), *expected, "{request}");
    }
}
