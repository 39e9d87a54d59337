//! Two nodes of one directory. The first has an origin `shared`, the second reads from it.

use std::net::SocketAddrV4;
use std::path::{Path, PathBuf};

use cluster_tests::config::{fabric_section, peer_section};
use cluster_tests::loopback::free_address;

use super::{Node, fresh_directory, make_authority, wait, write_config};

pub struct Pair {
    pub first: Node,
    pub second: Node,
    /// The folder that the first node serves.
    pub folder: PathBuf,
}

impl Pair {
    /// `text` goes into both configurations. `$ID` in it is the node's id.
    pub fn start(name: &str, text: &str) -> Self {
        Self::start_with_origins(name, text, "")
    }

    /// `origins` goes only into the configuration of the first node.
    pub fn start_with_origins(name: &str, text: &str, origins: &str) -> Self {
        let place = fresh_directory();
        let folder = place.join("shared");
        std::fs::create_dir_all(&folder).unwrap();
        let configurations = configurations(&place);
        let origin = format!("[[origin]]\nname = \"shared\"\npath = {folder:?}\n{origins}");
        let start = |index: usize, more: &str| {
            let id = (index + 1).to_string();
            let text = configurations[index].clone() + &text.replace("$ID", &id) + "\n" + more;
            let file = write_config(&format!("{name}-{id}"), &text);
            Node::start_file(&file)
        };
        let pair = Self { first: start(0, &origin), second: start(1, ""), folder };
        wait("the origin at the second node", || {
            ureq::get(format!("{}/shared/", pair.files())).call().is_ok().then_some(())
        });
        pair
    }

    /// The URL of the second node's files.
    pub fn files(&self) -> String {
        format!("http://{}", self.second.address("files http://"))
    }
}

/// Makes certificates in `place`, and returns the configurations of two nodes. Each ends within `[content]`.
pub fn configurations(place: &Path) -> [String; 2] {
    let pki = place.join("pki");
    make_authority(&pki);
    let addresses = [free_address().unwrap(), free_address().unwrap()];
    [0, 1].map(|index| configuration(&pki, &addresses, index))
}

fn configuration(pki: &Path, addresses: &[SocketAddrV4; 2], index: usize) -> String {
    let id = index + 1;
    let fabric = fabric_section(id, addresses[index], pki);
    let peer = peer_section(2 - index, addresses[1 - index]);
    format!(
        "[node]\nid = \"{id}\"\nrack = \"r{id}\"\n[admin]\nlisten = \"127.0.0.1:0\"\n{fabric}{peer}\
         [directory]\nfounders = [\"1\"]\n[content]\nlisten = \"127.0.0.1:0\"\n"
    )
}
