//! The manifests and blobs of an image in a registry: `REPOSITORY[:TAG|@DIGEST]`.

use std::collections::BTreeSet;
use std::io::Read as _;
use std::time::{Duration, Instant};

use axum::http::{Method, StatusCode};
use fabric_web::Place;
use fabric_web::collection::{MANIFEST_TYPES, Manifest};
use fabric_web::registry::{self, Challenge, MAX_TOKEN_BYTES, Token};
use fabric_web::rules::may_visit;
use node_part::BoxError;
use parking_lot::Mutex;
use serde_json::Value;

use super::{
    Collection, Credentials, File, Headers, Limited, OriginClient, TIMEOUT, check_rate_limit, encode,
    variable,
};

const HINT: &str =
    "check the name, and log in with `docker login`, or give --header 'Authorization: Basic ...'";
const DOCKER_HUB: &str = "registry-1.docker.io";
/// How long a token is used for new orders. It holds for at least a minute.
const TOKEN_TTL: Duration = Duration::from_secs(20);
/// Manifests of one image, at most.
const MAX_MANIFESTS: usize = 1024;
/// Maximum length of a manifest, as in containerd and in the OCI distribution specification.
const MAX_MANIFEST_BYTES: u64 = 4 << 20;

/// Whether a path names an image. That of a single manifest or blob begins with `v2/`.
pub(super) fn is_image(path: &str) -> bool {
    !path.is_empty() && !matches!(path.split('/').next(), Some("v2" | "_link"))
}

/// Returns the repository, and the digest or else the tag.
fn parse<'p>(url: &str, path: &'p str) -> (String, Option<&'p str>) {
    let (name, digest) = path.split_once('@').map_or((path, None), |(name, digest)| (name, Some(digest)));
    let (name, tag) = name.split_once(':').map_or((name, None), |(name, tag)| (name, Some(tag)));
    let name = name.trim_end_matches('/');
    let owner = if url.ends_with(DOCKER_HUB) && !name.contains('/') { "library/" } else { "" };
    (format!("{owner}{name}"), digest.or(tag))
}

/// Returns the folder with the manifests and blobs of a repository.
pub(super) fn prefixes(url: &str, path: &str) -> Result<Vec<String>, String> {
    match parse(url, path) {
        (_, Some(_)) => {
            Err("images share layers, so `forget` purges a whole repository: give it without a tag"
                .to_owned())
        }
        (repository, None) => Ok(vec![format!("v2/{repository}/")]),
    }
}

pub(super) fn expand(
    origin: OriginClient,
    place: Place,
    path: &str,
    platforms: &[String],
) -> Result<Collection, BoxError> {
    let (repository, reference) = parse(&place.root(), path);
    let root = format!("{}/v2{}", origin.front, encode(&repository));
    let first = format!("{root}/manifests{}", encode(reference.unwrap_or("latest")));
    let login = Login::new(origin, &place, &first)?;
    let (mut files, mut manifests, mut seen) = (Vec::new(), vec![first], BTreeSet::new());
    let mut fetched = 0;
    while let Some(path) = manifests.pop() {
        fetched += 1;
        if fetched + manifests.len() > MAX_MANIFESTS {
            return Err(format!("the image has more than {MAX_MANIFESTS} manifests").into());
        }
        let body = login.origin.get(&path, &login, HINT)?.body;
        files.push(File { path, length: Some(body.len() as u64) });
        match Manifest::parse(&body)? {
            Manifest::Image(blobs) => {
                let new = blobs.into_iter().filter(|blob| seen.insert(blob.name.clone()));
                files.extend(new.map(|blob| File {
                    path: format!("{root}/blobs/{}", blob.name),
                    length: Some(blob.length),
                }));
            }
            Manifest::Index(entries) => {
                let offered: Vec<_> = entries.iter().map(|(_, platform)| platform.as_deref()).collect();
                let chosen =
                    entries.iter().zip(choose(&offered, platforms)?).filter(|(_, is_chosen)| *is_chosen);
                let new = chosen
                    .map(|((manifest, _), _)| &manifest.name)
                    .filter(|name| seen.insert((*name).clone()));
                manifests.extend(new.map(|digest| format!("{root}/manifests/{digest}")));
            }
        }
    }
    Ok(Collection::new(files, login))
}

/// Returns which entries of an index are wanted. One without a platform is for all.
fn choose(offered: &[Option<&str>], wanted: &[String]) -> Result<Vec<bool>, String> {
    let own =
        [format!("linux/{}", std::env::consts::ARCH.replace("x86_64", "amd64").replace("aarch64", "arm64"))];
    let wanted = if wanted.is_empty() { &own } else { wanted };
    let fits = |offered: &Option<&str>, wanted: &String| {
        offered
            .is_none_or(|offered| wanted == "all" || format!("{offered}/").starts_with(&format!("{wanted}/")))
    };
    if let Some(missing) = wanted.iter().find(|wanted| !offered.iter().any(|offered| fits(offered, wanted))) {
        let offered = offered.iter().flatten().copied().collect::<Vec<_>>().join(", ");
        return Err(format!("the image is not for {missing}: give --platform with one of {offered}"));
    }
    Ok(offered.iter().map(|offered| wanted.iter().any(|wanted| fits(offered, wanted))).collect())
}

/// The operator's login to a repository.
struct Login {
    origin: OriginClient,
    /// The `Authorization` for the token server, or for the registry if it has none.
    password: Option<String>,
    token_url: Option<String>,
    token: Mutex<Option<(Instant, String)>>,
}

impl Login {
    /// Asks the registry which login it wants for a manifest.
    fn new(mut origin: OriginClient, place: &Place, manifest: &str) -> Result<Self, BoxError> {
        origin.max_body_bytes = MAX_MANIFEST_BYTES;
        let given = origin.authorization().map(str::to_owned);
        origin.headers.retain(|(name, _)| name != "authorization");
        origin.headers.push(("accept".to_owned(), MANIFEST_TYPES.to_owned()));
        let has_token = given.as_ref().is_some_and(|given| !given.to_ascii_lowercase().starts_with("basic "));
        let mut login = Self { origin, password: given, token_url: None, token: Mutex::default() };
        if has_token {
            return Ok(login);
        }
        let response = login.origin.send(Method::HEAD, manifest, &login.origin.headers)?;
        let challenge =
            Challenge::of(&response.headers).filter(|_| response.status == StatusCode::UNAUTHORIZED);
        if challenge.is_some() || registry::basic_challenge(&response.headers).is_some() {
            login.password = login.password.or_else(|| saved_password(place.host()));
        }
        if let Some(token_url) = challenge.as_ref().map(Challenge::token_url) {
            let is_at_node = token_url.starts_with(&format!("{}/", login.origin.client.node));
            if !is_at_node && !may_visit(place, &token_url.parse()?) {
                return Err(format!("the registry's token server is not safe to ask: {token_url}").into());
            }
            login.token_url = Some(token_url);
        }
        Ok(login)
    }

    fn request_token(&self, url: &str) -> Result<String, BoxError> {
        let body = match url.strip_prefix(&self.origin.client.node).filter(|target| target.starts_with('/')) {
            Some(target) => {
                let headers = self.password.clone().map(|password| ("authorization".to_owned(), password));
                self.origin.without_pacer().get(target, &Headers::from_iter(headers), HINT)?.body
            }
            None => self.request_directly(url).map_err(|error| {
                if error.is::<Limited>() {
                    return error;
                }
                format!("the registry's token server fails: {}", crate::reply::with_causes(&*error)).into()
            })?,
        };
        let token = Token::parse(&body).ok_or("the registry's token server gives no token")?;
        Ok(token.authorization.to_str()?.to_owned())
    }

    fn request_directly(&self, url: &str) -> Result<Vec<u8>, BoxError> {
        node_part::tls::install_provider();
        let client =
            reqwest::blocking::Client::builder().timeout(TIMEOUT).redirect(reqwest::redirect::Policy::none());
        let client = if url.starts_with("http:") {
            client.tls_certs_only([])
        } else {
            client.tls_backend_preconfigured(crate::http::origin_client::trust::client_config()?)
        }
        .build()?;
        let request = self
            .password
            .iter()
            .fold(client.get(url), |request, password| request.header("authorization", password));
        let (response, mut body) = (request.send()?, Vec::new());
        check_rate_limit(&response)?;
        if response.status() != StatusCode::OK {
            return Err(format!("it answers {}: {HINT}", response.status()).into());
        }
        response.take(MAX_TOKEN_BYTES as u64).read_to_end(&mut body)?;
        Ok(body)
    }
}

impl Credentials for Login {
    fn headers(&self, _: &str, _: &str) -> Result<Headers, BoxError> {
        let mut authorization = self.password.clone();
        if let Some(url) = &self.token_url {
            let mut token = self.token.lock();
            if token.as_ref().is_none_or(|(issued, _)| issued.elapsed() >= TOKEN_TTL) {
                *token = Some((Instant::now(), self.request_token(url)?));
            }
            authorization = token.clone().map(|(_, token)| token);
        }
        let authorization = authorization.map(|value| ("authorization".to_owned(), value));
        Ok(self.origin.headers.iter().cloned().chain(authorization).collect())
    }

    fn expire(&self) -> bool {
        self.token_url.is_some()
    }
}

/// Returns the password that `docker login`, `podman login` or `skopeo login` has saved for a registry.
fn saved_password(host: &str) -> Option<String> {
    let files = [
        variable("REGISTRY_AUTH_FILE"),
        variable("XDG_RUNTIME_DIR").map(|folder| format!("{folder}/containers/auth.json")),
        variable("DOCKER_CONFIG")
            .or_else(|| Some(variable("HOME")? + "/.docker"))
            .map(|folder| format!("{folder}/config.json")),
    ];
    let keys = if host == DOCKER_HUB { vec!["https://index.docker.io/v1/", "docker.io"] } else { vec![host] };
    files.into_iter().flatten().find_map(|file| {
        let saved: Value = serde_json::from_slice(&node_budget::small_file::read(file).ok()?).ok()?;
        let password = keys.iter().find_map(|key| saved["auths"][key]["auth"].as_str())?;
        (!password.is_empty()).then(|| format!("Basic {password}"))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reference_has_a_tag_or_a_digest() {
        assert_eq!(parse("https://registry-1.docker.io", "debian"), ("library/debian".to_owned(), None));
        assert_eq!(parse("https://ghcr.io", "app:1"), ("app".to_owned(), Some("1")));
        assert_eq!(parse("https://ghcr.io", "a/b:1@sha256:ab"), ("a/b".to_owned(), Some("sha256:ab")));
    }

    #[test]
    fn a_platform_takes_all_its_variants() {
        let offered = ["linux/arm/v6", "linux/arm/v7", "linux/arm64"].map(Some);
        let choose = |wanted: &str| choose(&offered, &[wanted.to_owned()]);
        assert_eq!(choose("linux/arm"), Ok(vec![true, true, false]));
        assert_eq!(choose("all"), Ok(vec![true; 3]));
        assert!(choose("linux/s390x").unwrap_err().ends_with("linux/arm/v7, linux/arm64"));
    }
}
