//! The macro `atomic_counters`, as another crate uses it.

node_budget::atomic_counters! {
    struct Counting {
        /// Requests that were
        /// answered.
        hits,
        /// Bytes sent.
        sent_bytes,
    }

    #[derive(Debug, PartialEq)]
    struct Counters;
}

#[test]
fn the_list_and_the_snapshot_have_each_counter() {
    let counting = Counting::default();
    counting.hits.add(1);
    counting.sent_bytes.add(20);
    counting.sent_bytes.add(3);

    let all: Vec<_> = counting.all().collect();
    assert_eq!(all, [("hits", "Requests that were answered.", 1), ("sent_bytes", "Bytes sent.", 23)]);
    assert_eq!(counting.snapshot(), Counters { hits: 1, sent_bytes: 23 });
}

#[test]
fn a_counter_has_the_sum_of_all_threads() {
    let counter = node_budget::Counter::default();
    std::thread::scope(|scope| {
        for _ in 0..70 {
            scope.spawn(|| counter.add(3));
        }
    });
    assert_eq!(counter.get(), 210);
}
