//! Checks the links of all documents, the pages that code, alerts and `help` name, and the description of the product.

use std::fs;
use std::path::{Path, PathBuf};

use pulldown_cmark::{Event, Options, Parser, Tag, TagEnd};

use crate::support::smartswitch;

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

/// Returns the text files below `folder` with their content. Skips hidden folders and cargo's output.
fn text_files(folder: &Path) -> Vec<(PathBuf, String)> {
    let mut files = Vec::new();
    for entry in fs::read_dir(folder).unwrap().map(Result::unwrap) {
        let name = entry.file_name().to_string_lossy().into_owned();
        if name.starts_with('.') || name == "target" || name == "node_modules" {
            continue;
        }
        if entry.file_type().unwrap().is_dir() {
            files.extend(text_files(&entry.path()));
        } else if let Ok(text) = fs::read_to_string(entry.path()) {
            files.push((entry.path(), text));
        }
    }
    files
}

fn is_markdown(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "md")
}

/// Returns the anchor that GitHub gives to a heading.
fn anchor(heading: &str) -> String {
    let mut anchor = heading.to_lowercase().replace(' ', "-");
    anchor.retain(|letter| letter.is_alphanumeric() || letter == '-' || letter == '_');
    anchor
}

fn anchors(markdown: &str) -> Vec<String> {
    let mut anchors = Vec::new();
    let mut heading = String::new();
    for event in Parser::new(markdown) {
        match event {
            Event::Start(Tag::Heading { .. }) => heading.clear(),
            Event::Text(text) | Event::Code(text) => heading.push_str(&text),
            Event::End(TagEnd::Heading(_)) => anchors.push(anchor(&heading)),
            _ => {}
        }
    }
    anchors
}

/// Returns the targets of the links and images of a document, except those on other sites.
fn links(markdown: &str) -> Vec<String> {
    let mut links = Vec::new();
    for event in Parser::new_ext(markdown, Options::ENABLE_TABLES) {
        if let Event::Start(Tag::Link { dest_url, .. } | Tag::Image { dest_url, .. }) = event {
            links.push(dest_url.to_string());
        }
    }
    links.retain(|link| !link.contains("://"));
    links
}

/// Returns the words of a text that name a Markdown file, with or without an anchor.
fn mentions(text: &str) -> impl Iterator<Item = &str> {
    text.split(|letter: char| !letter.is_ascii_alphanumeric() && !"./#-_".contains(letter))
        .map(|word| word.trim_end_matches('.'))
        .filter(|word| word.split('#').next().is_some_and(|file| is_markdown(Path::new(file))))
}

/// Returns whether the file and the anchor of a link in the document `from` exist.
fn resolves(from: &Path, link: &str) -> bool {
    let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
    let target = if file.is_empty() { from.to_owned() } else { from.with_file_name(file) };
    if anchor.is_empty() || !is_markdown(&target) {
        return target.exists();
    }
    fs::read_to_string(target).is_ok_and(|text| anchors(&text).iter().any(|known| known == anchor))
}

#[test]
fn all_links_resolve() {
    let root = Path::new(ROOT).canonicalize().unwrap();
    let mut broken = Vec::new();
    for (path, text) in text_files(&root) {
        let mut check = |from: &Path, link: &str| {
            if !resolves(from, link) {
                broken.push(format!("{}: {link}", path.display()));
            }
        };
        if is_markdown(&path) {
            links(&text).iter().for_each(|link| check(&path, link));
        }
        // Messages, alerts and comments name a page by its path from the root.
        for mention in mentions(&text).filter(|mention| mention.starts_with("docs/")) {
            check(&root.join("README.md"), mention);
        }
        // `help config` prints this page, whose comments name other pages without a link.
        if path.ends_with("docs/configuration.md") {
            mentions(&text).for_each(|mention| check(&path, mention));
        }
    }
    assert!(broken.is_empty(), "these links are broken: {broken:#?}");
}

#[test]
fn a_missing_page_or_anchor_is_found() {
    let readme = Path::new(ROOT).join("README.md");
    assert!(resolves(&readme, "ARCHITECTURE.md#invariants") && resolves(&readme, "#smartswitch"));
    assert!(!resolves(&readme, "ARCHITECTURE.md#missing") && !resolves(&readme, "missing.md"));
    assert_eq!(links("[a](b.md#c) [d][e] <https://f.example>\n\n[e]: g.md"), ["b.md#c", "g.md"]);
    assert_eq!(mentions("(see a/b.md#c), d.md. e.md5").collect::<Vec<_>>(), ["a/b.md#c", "d.md"]);
}

#[test]
fn the_index_lists_each_page() {
    let docs = Path::new(ROOT).join("docs");
    let listed = links(&fs::read_to_string(docs.join("README.md")).unwrap());
    for (path, _) in text_files(&docs) {
        let name = path.strip_prefix(&docs).unwrap().to_str().unwrap();
        if is_markdown(&path) && name != "README.md" {
            assert!(listed.iter().any(|link| link.starts_with(name)), "docs/README.md lacks {name}");
        }
    }
}

#[test]
fn the_product_has_one_description() {
    let description = env!("CARGO_PKG_DESCRIPTION").to_lowercase();
    for file in ["README.md", "ops/package/build", "ops/helm/Chart.yaml"] {
        let text = fs::read_to_string(Path::new(ROOT).join(file)).unwrap();
        assert!(text.to_lowercase().contains(&description), "{file} has another description");
    }
    let help = smartswitch(&["help"], 0);
    assert!(help.to_lowercase().contains(&description), "{help}");
}
