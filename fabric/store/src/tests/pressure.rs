//! Tests of a store that gets new chunks faster than it can evict old ones.

use super::*;

#[tokio::test]
async fn hot_chunks_outlive_a_scan_at_full_speed() {
    let (folder, faults) = (TempDir::new().unwrap(), Arc::new(Faults::default()));
    let mut settings = settings(folder.path());
    settings.disks[0].capacity = 200 << 20;
    let tuning = Tuning { region: 16 << 20, ..tuning() };
    let store = Store::open_with(settings, tuning, faulty(&faults)).await.unwrap();
    fill(&store, 0..48).await;
    // Every third chunk is hot. That is too few to keep a whole region, so eviction must copy them.
    let hot = (0..48).step_by(3);
    hot.clone().for_each(|number| store.make_hot(name(number).as_name()));

    faults.set(Fault::ReadsAreSlow);
    let content = chunk(0);
    for number in 48..200 {
        until(&store, |_| !store.is_in_memory(name(number - 32).as_name())).await;
        store.put(name(number), content.clone(), Keep::Disk);
    }
    until(&store, |_| !store.is_in_memory(name(199).as_name())).await;
    faults.set(Fault::None);

    assert!(get(&store, 47).await.is_none(), "the disk has turned over");
    for number in hot {
        assert!(get(&store, number).await == Some(chunk(number)), "chunk {number} is lost");
    }
}
