//! Folder permissions with real readers and MinIO. The tests need root, because their store has a host name and the ports 80 and 443.

use crate::client::run_python;

#[test]
fn long_a_cached_folder_costs_its_readers_few_requests_and_refuses_other_users() {
    run_python("cluster-tests.web.buckets", &[]);
}

#[test]
fn long_the_guide_to_private_buckets_works_as_it_is_written() {
    run_python("cluster-tests.manual.buckets", &[]);
}
