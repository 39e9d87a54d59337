//! The content of the archived stores. `format.rs` opens them in its process, and `cluster-tests` in nodes of their own.

use std::path::{Path, PathBuf};
use std::process::Command;

use naming::{Digest, Name, NodeId};
use naming_directory::catalog::Change;
use naming_directory_client::Client;
use naming_directory_client::client::Copy;
use naming_directory_transport::wire::Freshness;

/// The owner of the store.
pub(crate) const OWNER: u64 = 1;
const NAMES: u32 = 200;

/// The archive of a format, below the server's package.
pub(crate) fn archive(package: &Path, format: u32) -> PathBuf {
    package.join(format!("tests/data/format-{format}.tar.gz"))
}

pub(crate) fn tar(arguments: &[&str], directory: &Path) {
    let status = Command::new("tar").args(arguments).current_dir(directory).status().unwrap();
    assert!(status.success(), "tar {arguments:?}");
}

fn name(text: &str) -> Name {
    text.parse().unwrap()
}

fn chunk(number: u32) -> Name {
    name(&format!("/hdfs/c1/b/{number:03}/v=1"))
}

fn copy(number: u32) -> Copy {
    Copy { name: chunk(number), digest: Digest::of(&number.to_be_bytes()), length: number.into() }
}

/// All is there that was acknowledged, and nothing is there that was acknowledged to be gone.
pub(crate) async fn check(client: &Client) {
    let chunks: Vec<Name> = (0..NAMES).map(chunk).collect();
    let refs: Vec<_> = chunks.iter().map(Name::as_name).collect();
    let resolved = client.resolve(&refs, Freshness::Linearizable).await.unwrap();
    for (number, resolution) in (0..NAMES).zip(resolved) {
        let copies = resolution.unwrap();
        let holders: Vec<u64> = copies.holders.into_iter().map(NodeId::get).collect();
        let expected = if (1..NAMES / 2).contains(&number) { &[7, 8][..] } else { &[7] };
        assert_eq!(holders, expected, "copies of chunk {number}");
        assert_eq!((copies.digest, copies.length), (copy(number).digest, number.into()));
    }
    let nodes = client.nodes().await.unwrap();
    let seventh =
        |change: &Change| matches!(change, Change::NodeUp { location, .. } if location.node.get() == 7);
    assert!(nodes.iter().any(|event| seventh(&event.change)), "{nodes:?}");
    // The records and the authority under /mc are left out.
    let (all, shards) = client.list(name("/").as_name(), Freshness::Linearizable).await.unwrap();
    assert!(
        shards.len() == 2 && !all.iter().any(|event| event.name.as_name().starts_with(name("/mc").as_name()))
    );
}
