//! The size of a test: short in `make test`, and full in `make test-all`, which sets `FULL_SIZE`.

/// Returns `full` if the variable `FULL_SIZE` is set, and `short` otherwise. Both sizes must reach each assertion of the test.
pub fn sized<T>(short: T, full: T) -> T {
    if std::env::var_os("FULL_SIZE").is_some() { full } else { short }
}
