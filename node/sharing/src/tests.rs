use std::assert_matches;

use node_part::config::File;
use test_kit::random::Random;
use toml::{Table, Value};

use crate::sections::Section;
use crate::{History, Refusal, Sections, State, Version};

const MARK: &str = "fleet = true";

fn origin(name: &str, host: &str, more: &str) -> String {
    format!("[[origin]]\nname = '{name}'\nurl = 'http://{host}/'\n{more}\n")
}

fn file(sections: &str) -> File {
    File::new("node.toml", &format!("[content]\n[join]\nserver = '10.0.0.1:6365'\n{sections}"))
}

fn apply(version: &Version, author: &str, sections: &str) -> Result<Version, Refusal> {
    version.next(author, &Sections::marked(&file(sections)).unwrap(), &[])
}

/// Returns a first version, in which node 1 shares the origin `a`.
fn first(host: &str) -> Version {
    apply(&Version::default(), "1", &origin("a", host, MARK)).unwrap()
}

fn urls(state: &State, file: &File) -> Vec<String> {
    let values = state.merge(file, None).file.document().values();
    Section::all(&values).map(|section| section.table["url"].as_str().unwrap().to_owned()).collect()
}

#[test]
fn local_sections_win_but_copies_and_marked_sections_do_not() {
    let joined = State::joined(&["name = 'a'\nurl = 'http://old/'".parse().unwrap()]);
    let removed = apply(&first("new"), "1", "").unwrap();
    for (more, wins) in [("", false), (MARK, false), ("fleet = false", true), ("grace_s = 1", true)] {
        let file = file(&origin("a", "old", more));
        assert_eq!(urls(&joined, &file), ["http://old/"], "{more}");
        let state = joined.with(first("new"), &file);
        assert_eq!(urls(&state, &file), [if wins { "http://old/" } else { "http://new/" }], "{more}");
        assert_eq!([&joined, &state].map(|state| state.shared_lists(&file).is_empty()), [wins; 2], "{more}");
        let merged = state.merge(&file, None);
        assert_eq!(
            (merged.overrides == ["origin.a"], merged.unapplied == ["origin.a"]),
            (wins, more == MARK)
        );
        assert_eq!(urls(&joined.with(removed.clone(), &file), &file).len(), usize::from(wins), "{more}");
    }
}

#[test]
fn a_copy_of_an_earlier_release_is_recognized_only_when_the_origin_is_first_shared() {
    let (local, second) = (file(&origin("a", "old", "")), first("new"));
    let copied = State::default().with(first("old"), &local).with(second.clone(), &local);
    assert_eq!(urls(&copied, &local), ["http://new/"]);
    let pinned =
        State::default().with(first("old"), &file("")).with(first("old"), &local).with(second, &local);
    assert_eq!(urls(&pinned, &local), ["http://old/"]);
}

#[test]
fn a_node_without_content_gets_no_origins() {
    let file = File::new("node.toml", "[directory]");
    assert!(urls(&State::default().with(first("a"), &file), &file).is_empty());
}

#[test]
fn only_the_author_removes_a_section_without_naming_it() {
    let both = apply(&first("a"), "2", &origin("b", "b", MARK)).unwrap();
    let keys = |version: Version| version.sections.keys().cloned().collect::<Vec<_>>();
    assert_eq!(keys(apply(&both, "3", "").unwrap()), ["origin.a", "origin.b"]);
    assert_eq!(keys(apply(&both, "1", "").unwrap()), ["origin.b"]);
    let remove = |key: &str| both.next("3", &Sections::default(), &[key.to_owned()]);
    assert_eq!(keys(remove("origin.b").unwrap()), ["origin.a"]);
    assert_matches!(remove("b"), Err(Refusal::NoSuchSection(_)));
}

#[test]
fn a_rollback_withdraws_a_section_from_its_author_until_that_applies_it_again() {
    let text = origin("a", "a", MARK) + &origin("b", "b", MARK);
    let local = file(&text);
    let served = |history: &History| urls(&State::default().with(history.newest(), &local), &local);
    let mut history = History::default();
    history.push(first("a"));
    history.push(apply(&history.newest(), "1", &text).unwrap());
    history.push(history.rollback(None).unwrap());
    assert_eq!(served(&history), ["http://a/"]);
    history.push(history.rollback(Some(0)).unwrap());
    assert!(served(&history).is_empty());
    history.push(apply(&history.newest(), "1", &text).unwrap());
    assert_eq!(served(&history), ["http://a/", "http://b/"]);
}

#[test]
fn secrets_and_properties_of_one_machine_are_refused() {
    for key in [
        "url = 'http://user:secret@a/'",
        "url = 'http://a/?sig=secret'",
        "proxy = 'http://secret@proxy'",
        "url = \"http://a/${PATH}\"",
        "server = [{ name = \"\\u0024{PATH}\" }]",
        "path = '/srv'",
        "vip = '10.0.0.1'",
    ] {
        let text = format!("[[origin]]\nname = 'a'\n{MARK}\n{key}");
        let refusal = apply(&Version::default(), "1", &text).unwrap_err().to_string();
        assert!(refusal.starts_with("origin.a cannot be shared"), "{refusal}");
    }
}

#[test]
fn other_sections_are_not_dropped_silently() {
    for text in ["[admin]", "[[function]]\nname = 'a'", "[[pool]]", "pool = [{name = 'a'}, {name = 'a'}]"] {
        assert!(Sections::try_from(text.to_owned()).is_err(), "{text}");
    }
}

#[test]
fn the_history_is_bounded_and_always_allows_a_rollback() {
    let mut history = History::default();
    for (length, stored) in [(1, 10), (Version::MAX_BYTES - 300, 2)] {
        for round in 0..11 {
            let (before, host) = (history.newest(), format!("{round}{}", "a".repeat(length)));
            history.push(apply(&before, "1", &origin("a", &host, MARK)).unwrap());
            assert!(history.encode().len() <= History::MAX_BYTES);
            let removed = Vec::from_iter((before.number == 0).then(|| "origin.a".to_owned()));
            assert_eq!(
                history.rollback(None).unwrap(),
                Version { number: before.number + 2, removed, ..before }
            );
        }
        assert_eq!(history.numbers().len(), stored);
    }
    assert_matches!(history.rollback(Some(1)), Err(Refusal::NoSuchVersion(1)));
    let large = origin("a", &"a".repeat(Version::MAX_BYTES), MARK);
    assert_matches!(apply(&Version::default(), "1", &large), Err(Refusal::TooLarge(_)));
}

#[test]
fn any_text_reaches_a_node_unchanged_and_damage_causes_no_panic() {
    let pieces = ["a", ".", "\"", "'", "\n", "\\", "[admin]", "$ ", "{", "ä", "\0", "'''"];
    for seed in 0..300 {
        let mut random = Random::new(seed);
        let mut entry = |key: &str| {
            (key.to_owned(), Value::from((0..5).map(|_| random.choose(&pieces)).collect::<String>()))
        };
        let servers = Value::from(vec![Table::from_iter([entry("name")])]);
        let pool = Table::from_iter([entry("name"), entry("hash_tag"), ("server".to_owned(), servers)]);
        let values = Table::from_iter([("pool".to_owned(), Value::from(vec![pool]))]);
        let mut history = History::default();
        history.push(Version::default().next("1", &Sections::of(&values), &[]).unwrap());

        let (mut bytes, file) = (history.encode(), File::new("node.toml", ""));
        let receive = |history: History| {
            State::default().with(history.newest(), &file).merge(&file, None).file.document().values()
        };
        assert_eq!(receive(History::decode(&bytes).unwrap()), values, "seed {seed}");
        let at = random.below(bytes.len());
        bytes[at] = random.next() as u8;
        _ = History::decode(&bytes).map(receive);
    }
}
