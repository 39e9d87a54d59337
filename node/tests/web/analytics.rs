//! Analytics on a private bucket: pyarrow, polars and Hadoop's S3A read unaligned ranges, and other ones in each query.

use cluster_tests::cache;

use crate::random;
use crate::s3::Store;

const OBJECT: &str = "alice/weights";
/// A reader's route: to a node, or directly to the store.
type Route = Option<usize>;
const DIRECT: Route = None;

/// Runs a script that must print `expected`. Returns the bytes that it cost the origin.
#[track_caller]
fn cost(store: &Store, route: Route, script: &str, expected: &str) -> usize {
    let before = store.origin.sent();
    let output = match route {
        Some(node) => store.run(node, script),
        None => store.run_at(&format!("http://{}", store.origin.address), script),
    };
    // Hadoop prints its log before the result.
    assert_eq!(output.lines().last(), Some(expected), "{script}\n{output}");
    store.origin.sent() - before
}

/// The cost of a read at the origin, in bytes.
#[derive(Debug)]
struct Cost {
    direct: usize,
    through_node: usize,
}

/// The first read may cost 1.1 times direct access, and 8 MiB for each `abandoned` request.
/// Each later read must cost less than 1 % of direct access.
#[track_caller]
fn assert_cached(costs: &[(String, Cost)], abandoned: usize) {
    for (read, Cost { direct, through_node }) in costs {
        let ratio = *through_node as f64 / *direct as f64;
        println!("{read}: {through_node} bytes, {ratio:.4} times the {direct} of direct access");
    }
    let ((read, first), later) = costs.split_first().unwrap();
    assert!(
        first.through_node <= first.direct + first.direct / 10 + abandoned * (8 << 20),
        "{read}: {first:?}"
    );
    for (read, cost) in later {
        assert!(cost.through_node < cost.direct / 100, "{read}: {cost:?}");
    }
}

/// Scans a Parquet file of 60 MB with the library `scanner`. Then both libraries query some columns at both nodes.
fn scan_and_query(scanner: &str) {
    let store = Store::empty();
    let parquet =
        format!("PYTHONPATH={:?} python3 \"$PROGRAMS/parquet.py\"", cache().join("analytics/python"));
    store.run(0, &format!("{parquet} make table; boto3 put table"));
    let queries = [
        (0, scanner, "a b c d e f g h i j"),
        (0, "pyarrow", "b e"),
        (1, "polars", "a c d j"),
        (1, "pyarrow", "f g i"),
        (0, "polars", "h"),
    ];
    let measure = |(node, library, columns)| {
        let sums = store.shell.run(&format!("{parquet} {library} table {columns}"));
        let query = format!("{parquet} {library} s3://{OBJECT} {columns}");
        let [direct, through_node] = [DIRECT, Some(node)].map(|route| cost(&store, route, &query, &sums));
        (format!("{library} reads {columns} at node {node}"), Cost { direct, through_node })
    };
    assert_cached(&queries.map(measure), 0);
}

#[test]
fn long_a_scan_by_pyarrow_serves_later_queries() {
    scan_and_query("pyarrow");
}

#[test]
fn long_a_scan_by_polars_serves_later_queries() {
    scan_and_query("polars");
}

/// Reads a file of 96 MB in eight splits: directly, twice at node 0, and at node 1.
fn read_splits(stream_type: &str) {
    let store = Store::empty();
    // Up to 4 MiB of each abandoned response would count although they never leave the origin.
    store.origin.use_small_buffers();
    store.shell.write("file", random(1, 96_000_005));
    let digest = &store.run(0, "boto3 put file; sha256sum file")[..64];
    let job = format!(
        "java -XX:TieredStopAtLevel=1 -cp '{0}/analytics/jars/*:{0}/hadoop/jars/*' \"$PROGRAMS/Splits.java\" \
         s3a://{OBJECT} 8 {stream_type}",
        cache().display()
    );
    let direct = cost(&store, DIRECT, &job, digest);
    let measure = |(pass, node)| {
        let through_node = cost(&store, Some(node), &job, digest);
        (format!("pass {pass} at node {node}"), Cost { direct, through_node })
    };
    assert_cached(&[(1, 0), (2, 0), (3, 1)].map(measure), if stream_type == "classic" { 8 } else { 0 });
}

/// The classic stream requests all bytes from its offset on, and closes the connection after its split. It signs `Range`.
#[test]
fn long_s3a_reads_splits_once_with_the_classic_stream() {
    read_splits("classic");
}

/// The analytics stream is the default of Hadoop 3.5. It prefetches ranges of up to 8 MiB in parallel.
#[test]
fn long_s3a_reads_splits_once_with_the_analytics_stream() {
    read_splits("analytics");
}
