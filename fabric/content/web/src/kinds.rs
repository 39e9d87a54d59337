//! The values of an origin's `kind`, and the rules that each stands for. Each preset of `run --mirror` is one of them.
//!
//! The rules of an origin are those of its kind in [`KINDS`], then those of [`add_host_rules`], and then its other keys.

use http::header::{self, HeaderName};

use crate::mirror::{NVIDIA, PYTORCH, Preset};
use crate::rules::LINKED_TAG;
use crate::{Place, Rules};

const CARGO_INDEX: &str = "*/config.json";
const CONDA_INDEX: &str = "*repodata.json";
const HELM_INDEX: &str = "*/index.yaml";
/// The index files that have links. The index of one package manager is an ordinary file in the repository of another.
pub(crate) const PACKAGE_INDEXES: [&str; 3] = [CARGO_INDEX, HELM_INDEX, CONDA_INDEX];
const PYPI_FILES: &str = "https://files.pythonhosted.org";

/// Returns the rules of a kind of origins.
pub type Kind = fn() -> Rules;

/// The kinds of origins, by their names in the configuration.
pub const KINDS: [(&str, Kind); 14] = [
    ("apt", || packages(&[])),
    ("cargo", || packages(&[CARGO_INDEX])),
    // pixi sends this header to a mirror. The node would take an unknown header for a credential.
    ("conda", || Rules {
        harmless_headers: vec![HeaderName::from_static("x-expected-sha256")],
        ..packages(&[CONDA_INDEX])
    }),
    ("git-lfs", || Rules {
        rewrite: texts(&["*/objects/batch"]),
        link_credentials: true,
        stale_if_error: true,
        digest_paths: texts(&["*/objects/{sha256}"]),
        ..Rules::default()
    }),
    ("go", || packages(&[])),
    ("helm", || packages(&[HELM_INDEX])),
    ("http", Rules::default),
    // A client that sees any trace of Xet fetches bodies by that protocol, past the node.
    ("huggingface", || Rules {
        follow: texts(&["*.huggingface.co", "*.hf.co"]),
        rewrite: texts(&["/api/*/tree/*", "/api/*/paths-info/*", "!/api/resolve-cache/*"]),
        indexes: texts(&["/api/*", "*/resolve/*", "!*-token/*", "!*-token"]),
        drop_keys: texts(&["xetHash"]),
        drop_headers: texts(&["x-xet-hash", "x-xet-refresh-route", "link: xet-auth"]),
        digest_headers: vec![HeaderName::from_static(LINKED_TAG), header::ETAG],
        is_hub: true,
        stale_if_error: true,
        ..Rules::default()
    }),
    ("maven", || packages(&[])),
    ("npm", || Rules {
        rewrite: texts(&["*", "!*.tgz", "!/*/-/*.*", "!/download/*/*"]),
        has_packages: true,
        stale_if_error: true,
        ..Rules::default()
    }),
    ("packages", || packages(&PACKAGE_INDEXES)),
    ("pypi", || packages(&[])),
    ("registry", || Rules {
        digest_paths: texts(&["*/blobs/sha256:{sha256}", "*/manifests/sha256:{sha256}"]),
        indexes: texts(&["*/tags/list", "*/manifests/*"]),
        is_registry: true,
        stale_if_error: true,
        ..Rules::default()
    }),
    ("s3", || Rules { host_of_client: true, ..Rules::default() }),
];

/// Returns the rules of a package repository. Links are rewritten in the pages of its folders, and in its `index_files`.
fn packages(index_files: &[&str]) -> Rules {
    Rules {
        rewrite: texts(&[&["*/"], index_files, &["!*-repodata.json"]].concat()),
        indexes: texts(&["*"]),
        digest_paths: texts(&["*/by-hash/SHA256/{sha256}"]),
        has_packages: true,
        stale_if_error: true,
        ..Rules::default()
    }
}

fn texts(texts: &[&str]) -> Vec<String> {
    texts.iter().map(ToString::to_string).collect()
}

/// Adds the rules that a kind has only at a well-known host, such as the server that has the wheels of PyPI.
pub fn add_host_rules(kind: &str, origin: &Place, rules: &mut Rules) {
    let mut link = |url: &str| rules.links.extend(url.parse::<Place>());
    match (kind, origin.host()) {
        ("pypi", "pypi.org") => link(PYPI_FILES),
        ("pypi", "test.pypi.org") => link("https://test-files.pythonhosted.org"),
        // PyTorch's pages link to three other hosts, and many of the wheels come with `no-store`.
        ("pypi", PYTORCH) => {
            link("https://download-r2.pytorch.org");
            link("https://pypi.nvidia.com");
            link(PYPI_FILES);
            // The index of one build has links that leave its folder.
            if !origin.path().is_empty() {
                link(&origin.root());
            }
            rules.ignore_no_store = true;
        }
        ("pypi", NVIDIA) => rules.ignore_no_store = true,
        ("cargo", "index.crates.io") => link("https://static.crates.io"),
        ("go", "proxy.golang.org") => {
            link("https://sum.golang.org");
            rules.follow.push("storage.googleapis.com".to_owned());
        }
        _ => {}
    }
}

/// Returns the kind that fits an origin better than `kind`, if its host is well known.
pub fn better_kind(kind: &str, origin: &Place) -> Option<&'static str> {
    // A bucket or a hub may hold a repository of any package manager, so its host tells nothing.
    let known = Preset::of_host(origin.host()).word();
    let has_packages = KINDS.iter().any(|(name, rules)| *name == known && rules().has_packages);
    (kind == "packages" && has_packages).then_some(known)
}
