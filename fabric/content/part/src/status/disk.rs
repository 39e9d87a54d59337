//! The disk of the store, for people and for Prometheus.

use fabric_store::{Counters, DiskStatus, Status};
use node_part::metrics::Metrics;

use crate::pools::PoolStatus;

/// Names each drive that is not used, with the reason. A drive that is loading has no fault.
pub(crate) fn faults(store: &Status) -> impl Iterator<Item = String> {
    let effect = match store.drives.iter().all(|drive| drive.bypassed.is_some()) {
        true => "files are cached in memory only",
        false => "the other drives are used instead",
    };
    store.drives.iter().filter(|drive| !drive.is_loading).filter_map(move |DiskStatus { path, bypassed, .. }| {
        let (path, reason) = (path.display(), bypassed.as_ref()?);
        Some(format!(
            "the disk {path} is bypassed, and {effect}: {reason}; check `dmesg`, `df`, the folder's owner, and `ReadWritePaths` of the service"
        ))
    })
}

/// Names each drive whose index is loading.
pub(crate) fn loading(store: &Status) -> impl Iterator<Item = String> {
    store.drives.iter().filter(|drive| drive.is_loading).map(|DiskStatus { path, chunks, .. }| {
        format!(
            "the index of the disk {} is loading, with {chunks} chunks so far; the disk is not used yet, and purges, pins and prefetches wait",
            path.display()
        )
    })
}

/// Says that pins were lost.
pub(crate) fn note(store: &Status) -> Option<String> {
    let text = "some pins have ended early, because the disk is too small for them; raise `capacity`, and pin them again";
    (store.counters.unpinned_regions > 0).then(|| text.to_owned())
}

/// Describes the fill of the disk, and what has happened to it since the start.
///
/// Space is allocated in whole regions, so it can be much more than the data.
pub(crate) fn detail(store: &Status) -> Option<String> {
    let DiskStatus { capacity, bytes, used_bytes, chunks, bypasses, is_short_of_space, .. } =
        *store.disk.as_ref()?;
    let Counters { evicted, disk_errors, damaged, index_resets, refetched_bytes, .. } = store.counters;
    Some(format!(
        "disk: {} of {} MiB allocated{}, data: {:.1} MiB, chunks: {chunks}, evicted: {evicted}, damaged: {damaged}, I/O errors: {disk_errors}, \
         bypasses: {bypasses}, index resets: {index_resets}, refetched after eviction: {} MiB",
        used_bytes >> 20,
        capacity >> 20,
        if is_short_of_space { " (the filesystem has less than `capacity`)" } else { "" },
        bytes as f64 / f64::from(1 << 20),
        refetched_bytes >> 20
    ))
}

/// Describes the pooled disks of an origin.
pub(crate) fn pool(PoolStatus { origin, nodes, capacity }: &PoolStatus) -> String {
    let advice =
        if *nodes < 2 { "; other nodes need `pool_disks`, a `disk`, and a `rack` in this zone" } else { "" };
    format!("pooled disks for {origin}: {} MiB, owners: {nodes}{advice}", capacity >> 20)
}

pub(super) fn collect(store: &Status, metrics: &mut Metrics) {
    let help = "Bytes that were fetched again after their eviction. A larger cache would have saved them.";
    metrics.counter("smartswitch_content_refetched_bytes_total", help, &[], store.counters.refetched_bytes);
    let Some(disk) = &store.disk else { return };
    for (name, help, value) in [
        ("pinned_bytes", "Space on disk that pins take.", disk.pinned_bytes),
        ("disk_capacity_bytes", "Space on disk for chunks.", disk.capacity),
        (
            "disk_used_bytes",
            "Space on disk that is in use. Eviction keeps 128 to 256 MiB free.",
            disk.used_bytes,
        ),
        ("disk_chunks", "Chunks on disk.", disk.chunks),
        (
            "disk_bypassed",
            "1 while a drive is not used, because it fails, is slow or has no space.",
            store.drives.iter().any(|drive| drive.bypassed.is_some() && !drive.is_loading).into(),
        ),
    ] {
        metrics.gauge(&format!("smartswitch_content_{name}"), help, &[], value as f64);
    }
    let counters = &store.counters;
    for (name, help, value) in [
        ("written_chunks", "Chunks written to disk.", counters.written),
        ("evicted_chunks", "Chunks evicted from disk.", counters.evicted),
        (
            "not_kept_chunks",
            "Chunks not written because the disk could not accept them at once.",
            counters.not_kept,
        ),
        ("damaged_chunks", "Chunks on disk whose bytes were wrong or unreadable.", counters.damaged),
        ("errors", "Operations of the disk that failed.", counters.disk_errors),
        ("bypasses", "Times that the disk was bypassed.", disk.bypasses),
        (
            "index_resets",
            "Times that the index was damaged, and all chunks and pins were lost.",
            counters.index_resets,
        ),
    ] {
        metrics.counter(&format!("smartswitch_content_disk_{name}_total"), help, &[], value);
    }
}
