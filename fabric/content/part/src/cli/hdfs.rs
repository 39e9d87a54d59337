//! `smartswitch where` for a path in HDFS. The HDFS part answers, with the types of this module.

use std::collections::{BTreeMap, BTreeSet};
use std::env;
use std::error::Error;

use indicatif::HumanBytes;
use node_part::terminal::say;
use serde::{Deserialize, Serialize};

use super::WhereOptions;
use super::whereabouts::node_names;

/// The reply of `/api/hdfs/where`.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct BlockList {
    /// The cacheable blocks of the file, or of all files below the folder.
    pub blocks: Vec<BlockCopies>,
    /// Whether the path has more blocks than one reply lists.
    pub is_truncated: bool,
}

/// The replicas and the cached copies of one block.
#[derive(Debug, Serialize, Deserialize)]
pub struct BlockCopies {
    /// The path of the block's file.
    pub file: String,
    /// The offset of the block in its file.
    pub offset: u64,
    /// The length of the block in bytes.
    pub length: u64,
    /// The number of its chunks.
    pub chunks: u64,
    /// The number of cached chunks, by the id of the node that has them.
    pub copies: BTreeMap<String, u64>,
    /// The nodes in `copies` that have no disk.
    pub in_memory: BTreeSet<String>,
    /// The addresses of the DataNodes with a replica.
    pub data_nodes: BTreeSet<String>,
}

/// Returns the user as whom Hadoop's own client would act.
pub fn default_user() -> String {
    env::var("HADOOP_USER_NAME").or_else(|_| env::var("USER")).unwrap_or_else(|_| "root".to_owned())
}

/// Returns the path of `hdfs://AUTHORITY/PATH`. A node serves one cluster, so the authority does not matter.
pub(super) fn path_of_url(argument: &str) -> Option<&str> {
    let rest = argument.strip_prefix("hdfs://")?;
    Some(rest.find('/').map_or("/", |slash| &rest[slash..]))
}

/// Shows which DataNodes and which nodes have the blocks of `path`.
pub(super) fn copies_of_blocks(options: &WhereOptions, path: &str) -> Result<(), Box<dyn Error>> {
    let admin = options.node.admin.client();
    let query = [("path", path.to_owned()), ("user", default_user())];
    // There is no deadline, because the node may have to ask a DataNode about each block.
    let reply = admin.open("/api/hdfs/where", &query)?;
    let list: BlockList = serde_json::from_str(&std::io::read_to_string(reply)?)?;
    if options.json {
        say(format_args!("{}", serde_json::to_string(&list)?));
    } else {
        list.show(path, &node_names(&admin));
    }
    Ok(())
}

impl BlockList {
    /// `names` has the name of each node, by its id.
    fn show(&self, path: &str, names: &BTreeMap<String, String>) {
        let blocks = || self.blocks.iter();
        let total = self.blocks.len();
        let length = HumanBytes(blocks().map(|block| block.length).fold(0, u64::saturating_add));
        say(format_args!("hdfs://{path}  {length}, cacheable blocks: {total}"));
        for address in BTreeSet::from_iter(blocks().flat_map(|block| &block.data_nodes)) {
            let count = blocks().filter(|block| block.data_nodes.contains(address)).count();
            say(format_args!("  DataNode   {address}: {count} of {total} blocks"));
        }
        let all_chunks: u64 = blocks().map(|block| block.chunks).sum();
        for node in BTreeSet::from_iter(blocks().flat_map(|block| block.copies.keys())) {
            let cached: Vec<u64> = blocks().filter_map(|block| block.copies.get(node).copied()).collect();
            let percent = cached.iter().sum::<u64>() * 100 / all_chunks.max(1);
            let tier =
                if blocks().any(|block| block.in_memory.contains(node)) { "in memory" } else { "on disk  " };
            let name = names.get(node).unwrap_or(node);
            say(format_args!("  {tier}  {name}: {percent} %, in {} of {total} blocks", cached.len()));
        }
        if self.is_truncated {
            say(format_args!("the path has more blocks; these are the first {total}"));
        }
    }
}
