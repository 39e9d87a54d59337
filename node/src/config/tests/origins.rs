//! The keys of an `[[origin]]` that need each other.

use super::{assert_problem, good};

const FOLDERS: &str = "[node]\nid = '1'\n[content]\n[[origin]]\nname = 's3'\nurl = 'http://store/'\nkind = 's3'\nhonor_max_age = true\n\
    remember_s = 60\nimmutable_paths = ['/lake/sets/*']\npermission_folders = ['/lake/sets/*/']\n";

#[test]
fn permission_folders_that_can_have_no_effect_are_refused() {
    let invalid = "folders that begin and end with a slash";
    for (old, new, problem) in [
        ("remember_s = 60", "remember_s = 0", "remedy: remove `remember_s`"),
        ("kind = 's3'", "immutable_s = 0", "remedy: remove `immutable_s`"),
        ("kind = 's3'", "credentials = 'none'", "this origin gets no credentials"),
        ("kind = 's3'", "kind = 'registry'", "is not for a registry or a model hub"),
        ("'/lake/sets/*/'", "'/lake/sets/*'", invalid),
        ("'/lake/sets/*/'", "'*/'", invalid),
        ("'/lake/sets/*/'", "'!/lake/sets/a/'", invalid),
        ("'/lake/sets/*/'", "'/lake/sets//'", invalid),
        ("'/lake/sets/*/'", "'/lake/sets/../'", invalid),
    ] {
        assert_problem(&FOLDERS.replace(old, new), problem);
    }
}

#[test]
fn permission_folders_need_no_other_key() {
    let without = |keys: &[&str]| {
        let is_kept = |line: &&str| !keys.iter().any(|key| line.starts_with(key));
        Vec::from_iter(FOLDERS.lines().filter(is_kept)).join("\n")
    };
    good(&without(&["honor_max_age", "remember_s", "immutable_paths"]));
    good(&without(&["honor_max_age", "remember_s"]));
}

#[test]
fn an_origin_that_demands_a_certificate_is_not_intercepted() {
    let text = "[content]\n[[origin]]\nname = 'a'\nurl = 'http://10.0.0.1/'\nintercept = true\nlisten = '127.0.0.1:5000'\n\
        tls = { certificate = '/a', key = '/b', client_ca = '/c' }";
    assert_problem(text, "which an intercepted client cannot show");
}
