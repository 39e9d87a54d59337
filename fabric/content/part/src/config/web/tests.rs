use fabric_web::Rules;
use node_part::config::Document;

use crate::config::{Config, Place};
use crate::report::origin_digests;

fn config(url: &str, keys: &str) -> Config {
    let text = format!("[content]\n[[origin]]\nname = 'a'\nurl = '{url}'\n{keys}\n");
    let document = Document::parse("f", &text);
    Config::read(&document).unwrap_or_else(|| panic!("{:?}", document.finish()))
}

fn rules(url: &str, keys: &str) -> Rules {
    match &config(url, keys).origins["a"] {
        Place::Web(web) => web.rules.clone(),
        Place::Folder(_) => panic!("{url} is a folder"),
    }
}

fn links(rules: &Rules) -> Vec<String> {
    rules.links.iter().map(|link| link.root() + link.path()).collect()
}

#[test]
fn the_rules_of_a_well_known_host_need_its_kind() {
    assert_eq!(
        links(&rules("https://PyPI.org:443/simple", "kind = 'pypi'")),
        ["https://files.pythonhosted.org"]
    );
    for url in ["https://pypi.org", "https://download.pytorch.org", "https://proxy.golang.org"] {
        let elsewhere =
            |keys| Rules { credentials: rules(url, keys).credentials, ..rules("https://a.test", keys) };
        for keys in ["kind = 'packages'", "kind = 'maven'", ""] {
            assert_eq!(rules(url, keys), elsewhere(keys), "{url} {keys}");
        }
    }
}

#[test]
fn a_kind_rewrites_only_the_index_of_its_own_package_manager() {
    let paths = ["/a/", "/a/config.json", "/a/index.yaml", "/a/repodata.json", "/a/a-1-repodata.json"];
    for (kind, expected) in [
        ("packages", &paths[..4]),
        ("cargo", &["/a/", "/a/config.json"]),
        ("helm", &["/a/", "/a/index.yaml"]),
        ("conda", &["/a/", "/a/repodata.json"]),
        ("pypi", &["/a/"]),
        ("go", &["/a/"]),
        ("maven", &["/a/"]),
        ("apt", &["/a/"]),
        ("http", &[]),
    ] {
        let rules = rules("https://a.test", &format!("kind = '{kind}'"));
        assert_eq!(Vec::from_iter(paths.into_iter().filter(|path| rules.rewrites(path))), expected, "{kind}");
    }
}

#[test]
fn lists_add_to_those_of_the_kind_and_other_keys_replace_its_values() {
    let keys = "kind = 'pypi'\nlinks = ['https://more.test', 'https://files.pythonhosted.org/']";
    assert_eq!(
        links(&rules("https://pypi.org", keys)),
        ["https://files.pythonhosted.org", "https://more.test"]
    );
    let go = rules("https://proxy.golang.org", "kind = 'go'\nfollow = ['more.test']");
    assert_eq!(go.follow, ["storage.googleapis.com", "more.test"]);
    let conda = rules("https://a.test", "kind = 'conda'\nharmless_headers = ['x-more']");
    assert_eq!(conda.harmless_headers, ["x-expected-sha256", "x-more"]);
    let maven = rules("https://a.test", "kind = 'maven'\nrewrite = ['*/index.yaml', '!/raw/*']");
    assert!(maven.rewrites("/index.yaml") && maven.rewrites("/a/") && !maven.rewrites("/raw/"));
    assert!(rules("https://download.pytorch.org", "kind = 'pypi'").ignore_no_store);
    assert!(!rules("https://download.pytorch.org", "kind = 'pypi'\nignore_no_store = false").ignore_no_store);
}

#[test]
fn nodes_differ_in_the_kind_unless_one_says_http_and_the_other_nothing() {
    let digests = |keys| origin_digests(&config("https://a.test", keys));
    assert_eq!(digests("kind = 'http'"), digests(""));
    assert_ne!(digests("kind = 'pypi'"), digests("kind = 'packages'"));
}
