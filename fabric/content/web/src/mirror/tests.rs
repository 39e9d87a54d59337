use proptest::prelude::*;
use url::ParseError;

use super::*;
use crate::kinds::KINDS;

fn parse(text: &str) -> Result<Mirror, BadMirror> {
    Mirror::parse(text)
}

/// Returns all that a node prints for a value of `--mirror`.
fn printed(text: &str) -> String {
    match parse(text) {
        Ok(mirror) => {
            let own_port = (mirror.preset == Preset::Registry).then_some(9341);
            let settings = mirror.settings(Addresses { host: "node", shared_port: 9340, own_port });
            format!("{} {} {settings:?}", mirror.name, mirror.server())
        }
        Err(error) => error.to_string(),
    }
}

#[test]
fn a_well_known_host_gets_its_preset() {
    for (text, preset, url) in [
        ("docker.io", "registry", "https://registry-1.docker.io/"),
        ("https://index.docker.io/v2/", "registry", "https://registry-1.docker.io/"),
        ("HTTPS://GHCR.io:443", "registry", "https://ghcr.io/"),
        ("1.dkr.ecr.eu-west-1.amazonaws.com", "registry", "https://1.dkr.ecr.eu-west-1.amazonaws.com/"),
        ("hf.co", "huggingface", "https://huggingface.co/"),
        ("https://pypi.org/simple/", "pypi", "https://pypi.org/"),
        ("download.pytorch.org", "pypi", "https://download.pytorch.org/"),
        ("download.pytorch.org/whl/cu130", "pypi", "https://download.pytorch.org/whl/cu130/"),
        ("registry.npmjs.org", "npm", "https://registry.npmjs.org/"),
        ("conda.anaconda.org/conda-forge", "conda", "https://conda.anaconda.org/conda-forge/"),
        ("charts.jetstack.io", "helm", "https://charts.jetstack.io/"),
        ("crates.io", "cargo", "https://index.crates.io/"),
        ("proxy.golang.org", "go", "https://proxy.golang.org/"),
        ("repo1.maven.org", "maven", "https://repo1.maven.org/maven2/"),
        ("http://deb.debian.org/debian", "apt", "http://deb.debian.org/debian/"),
        ("s3.eu-west-1.amazonaws.com", "s3", "https://s3.eu-west-1.amazonaws.com/"),
        ("charts.s3.eu-west-1.amazonaws.com", "s3", "https://s3.eu-west-1.amazonaws.com/"),
        ("s3.s3.amazonaws.com", "s3", "https://s3.amazonaws.com/"),
        // These only look like well-known hosts.
        ("pypi.org.example", "http", "https://pypi.org.example/"),
        ("notghcr.io", "http", "https://notghcr.io/"),
        ("https://pypi.org@files.example/a?b=c", "http", "https://pypi.org@files.example/a/?b=c"),
        // The user's choice comes first.
        ("registry=http://[::1]:5000", "registry", "http://[::1]:5000/"),
        ("pypi=devpi.example/root/pypi/+simple", "pypi", "https://devpi.example/root/pypi/"),
        ("s3=a.s3.example", "s3", "https://a.s3.example/"),
        ("http=a.s3.amazonaws.com/b", "http", "https://a.s3.amazonaws.com/b/"),
    ] {
        let mirror = parse(text).unwrap();
        assert_eq!((mirror.preset.word(), mirror.secret_url()), (preset, url), "{text}");
    }
}

#[test]
fn the_settings_name_the_node_as_each_client_needs_it() {
    for (text, expected) in [
        ("docker.io", "certs.d/docker.io/hosts.toml"),
        ("docker.io", r#"{\"registry-mirrors\": [\"http://node:9341\"]}"#),
        ("registry=host:5000", "certs.d/host:5000/hosts.toml"),
        ("pypi.org", "PIP_INDEX_URL=http://node:9340/pypi.org/simple/ PIP_TRUSTED_HOST=node"),
        ("pypi=host/whl/cpu", "PIP_INDEX_URL=http://node:9340/host/ "),
        ("download.pytorch.org", "=http://node:9340/download.pytorch.org/whl/BUILD/ "),
        ("download.pytorch.org/whl/cpu", "/download.pytorch.org/_link/download.pytorch.org/whl/cpu/ "),
        ("download.pytorch.org/whl/a;b", "=http://node:9340/download.pytorch.org/ "),
        ("pypi.nvidia.com", "=http://node:9340/pypi.nvidia.com/ "),
        ("registry.npmjs.org", "pnpm_config_registry=http://node:9340/registry.npmjs.org/"),
        ("npm=host", "YARN_NPM_REGISTRY_SERVER=http://node:9340/host YARN_UNSAFE_HTTP_WHITELIST=node"),
        ("conda.anaconda.org", "channel_alias: http://node:9340/conda.anaconda.org\""),
        ("conda.anaconda.org/bioconda", r#"{\"bioconda\": [\"http://node:9340/conda.anaconda.org\"]}"#),
        ("conda.anaconda.org/bioconda", r#"\"https://conda.anaconda.org/bioconda\" = "#),
        ("repo.anaconda.com", r#"default_channels: [\"http://node:9340/repo.anaconda.com/pkgs/main\""#),
        ("proxy.golang.org", "sum.golang.org http://node:9340/proxy.golang.org/_link/sum.golang.org"),
        ("s3=node:9000", "no_proxy=169."),
        ("s3=store.node", "no_proxy=169."),
        ("crates.io", "[source.crates-io]"),
        ("cargo=crates.example", "[registries.crates-example]"),
        (
            "b.s3.amazonaws.com",
            "AWS_ENDPOINT_URL_S3=http://s3.amazonaws.com http_proxy=http://node:9340 no_proxy=node,",
        ),
    ] {
        assert!(printed(text).contains(expected), "{}", printed(text));
    }
    assert!(!printed("ghcr.io").contains("Docker"));
    assert!(!printed("go=host").contains("GOSUMDB"));
}

#[test]
fn a_wrong_value_gets_its_cause() {
    for (text, cause) in [
        ("", BadMirror::Syntax(ParseError::EmptyHost)),
        ("https://", BadMirror::Syntax(ParseError::EmptyHost)),
        ("https://host:99999", BadMirror::Syntax(ParseError::InvalidPort)),
        ("https://1.2.3.999", BadMirror::Syntax(ParseError::InvalidIpv4Address)),
        ("https://a;b", BadMirror::Syntax(ParseError::InvalidDomainCharacter)),
        ("ftp://host", BadMirror::Scheme),
        ("s3://bucket", BadMirror::Scheme),
        ("https:/host", BadMirror::Scheme),
        ("https//host", BadMirror::Scheme),
        ("/srv/models", BadMirror::Scheme),
        ("https://ho\nst", BadMirror::Character),
        ("https://host/a b", BadMirror::Character),
        ("https://user:12/34@host", BadMirror::Ambiguous),
        ("https://user:12#34@host", BadMirror::Ambiguous),
        ("pip=https://host", BadMirror::Preset),
        ("docker.io/library/debian", BadMirror::Path(Preset::Registry)),
        ("huggingface.co/owner/model", BadMirror::Path(Preset::HuggingFace)),
        ("pypi.org/project/six", BadMirror::Path(Preset::Pypi)),
        ("s3.amazonaws.com/bucket", BadMirror::Path(Preset::S3)),
        ("s3=https://key:secret@store", BadMirror::Credentials),
    ] {
        assert_eq!(parse(text).err(), Some(cause), "{text}");
    }
    assert_eq!(parse_all(&["a", "docker.io", "index.docker.io"]).err(), Some((2, BadMirror::Twice)));
    let many: Vec<String> = (0..=MAX_MIRRORS).map(|number| format!("host{number}")).collect();
    assert_eq!(parse_all(&many).err(), Some((MAX_MIRRORS, BadMirror::TooMany)));
}

#[test]
fn each_mirror_has_a_name_of_its_own() {
    let mirrors = parse_all(&["a/1", "a-2", "a/2", "files", "[::1]", "docker.io"]).unwrap();
    let names: Vec<&str> = mirrors.iter().map(|mirror| &*mirror.name).collect();
    assert_eq!(names, ["a", "a-2", "a-3", "files-2", "__1", "docker.io"]);
}

#[test]
fn each_kind_has_a_preset_and_the_manual_lists_them() {
    let mut words = Vec::from_iter(Preset::ALL.map(Preset::word).into_iter().chain(["packages"]));
    words.sort_unstable();
    assert_eq!(words, KINDS.map(|(kind, _)| kind));
    let manual = include_str!("../../../../../docs/web.md");
    for preset in Preset::ALL {
        for word in preset.hosts().iter().chain([&preset.word()]) {
            assert!(manual.contains(&format!("`{word}`")), "docs/web.md lacks `{word}`");
        }
    }
}

proptest! {
    #[test]
    fn no_secret_is_printed(
        preset in prop::sample::select(Preset::ALL.to_vec()),
        scheme in "(https://|http://|ftp://|https:/|)",
        [before, after] in ["[0-9a:/?#@%= \\\\]{0,3}"; 2],
        place in 0..5_usize,
    ) {
        let secret = format!("{before}secret{after}");
        let rest = [
            format!("user:{secret}@host/"),
            format!("{secret}@host/"),
            format!("host/t/{secret}/channel"),
            format!("conda.anaconda.org/t/{secret}/channel"),
            format!("host/?sig={secret}"),
        ];
        let shown = printed(&format!("{}={scheme}{}", preset.word(), rest[place]));
        prop_assert!(!shown.contains("secret"), "{shown}");
    }

    #[test]
    fn any_text_is_a_valid_origin_or_an_error(text in "(registry=|pypi=|s3=)?(https?://)?([a-c0-9.:/@?%\\[\\]-]{0,12}|\\PC{0,80})") {
        if let Ok(mirrors) = parse_all(&[text]) {
            let Mirror { name, url, .. } = &mirrors[0];
            prop_assert!((1..=64).contains(&name.len()));
            prop_assert!(name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte)));
            prop_assert_eq!(&Url::parse(url.as_str()).unwrap(), url);
            prop_assert!(url.as_str().parse::<Place>().is_ok());
        }
    }
}
