//! The files of a model or a data set on a Hugging Face hub: `[datasets/]OWNER/NAME[@REVISION]`.

use std::iter;

use axum::http::header;
use fabric_web::collection::{self, Member};
use node_part::BoxError;

use super::{
    Collection, File, Headers, OriginClient, Page, authorization, encode_name, encode_part, paginate,
    variable,
};

const HINT: &str = "check the name, and set HF_TOKEN to a token that may read it";

/// Splits `[datasets/]OWNER/NAME[@REVISION]` into the hub API's section (such as `datasets`), `OWNER/NAME` and the revision.
fn parse(path: &str) -> (&'static str, &str, Option<&str>) {
    let path = path.trim_end_matches('/');
    let (path, revision) =
        path.split_once('@').map_or((path, None), |(path, revision)| (path, Some(revision)));
    match path.strip_prefix("datasets/") {
        Some(name) => ("datasets", name, revision),
        None => ("models", path, revision),
    }
}

/// Whether a path names a repository. That of a file has more parts.
pub(super) fn is_model(path: &str) -> bool {
    let (_, name, _) = parse(path);
    !name.is_empty() && name.split('/').count() <= 2 && !path.starts_with("api/")
}

/// Adds `HF_TOKEN` to the headers that the operator has `given`, unless they have an `Authorization`.
pub(super) fn with_token(mut given: Headers) -> Headers {
    let token = variable("HF_TOKEN").filter(|_| authorization(&given).is_none());
    given.extend(token.map(|token| ("authorization".to_owned(), format!("Bearer {token}"))));
    given
}

/// Lists the files under the commit of the revision. So all nodes get the same version, at the URLs that `snapshot_download` reads.
pub(super) fn expand(origin: OriginClient, path: &str) -> Result<Collection, BoxError> {
    let (section, name, revision) = parse(path);
    let headers = with_token(origin.headers.clone());
    let name = encode_name(name);
    let api = format!("{}/api/{section}/{name}", origin.front);
    let description = format!("{api}/revision/{}", encode_part(revision.unwrap_or("main")));
    let commit = collection::commit(&origin.get(&description, &headers, HINT)?.body)?;
    let first = Page { files: Vec::new(), lists: vec![File { path: description, length: None }] };
    let repository = if section == "models" { name } else { format!("{section}/{name}") };
    let root = format!("{}/{repository}/resolve/{commit}", origin.front);
    let credentials = headers.clone();
    let trees = paginate(move |query| {
        let path = format!("{api}/tree/{commit}?{}", query.unwrap_or("recursive=true&expand=false"));
        let response = origin.get(&path, &headers, HINT)?;
        let mut links = response.headers.get_all(header::LINK).iter();
        let next = links.find_map(|link| collection::next_query(link.to_str().ok()?));
        let file = |Member { name, length }| File {
            path: format!("{root}/{}", encode_name(&name)),
            length: Some(length),
        };
        let files = collection::tree(&response.body)?.into_iter().map(file).collect();
        Ok((Page { files, lists: vec![File { path, length: None }] }, next.map(str::to_owned)))
    });
    Ok(Collection::paged(iter::once(Ok(first)).chain(trees), credentials))
}

/// Returns the further folders with data of a repository. The hub redirects short files to `resolve-cache`.
pub(super) fn prefixes(path: &str) -> Result<Vec<String>, String> {
    match parse(path) {
        (_, _, Some(_)) => Err("`forget` purges all revisions of a model: give it without `@`".to_owned()),
        (section, name, None) => {
            let files = format!("{}/", path.trim_end_matches('/'));
            Ok(vec![files, format!("api/{section}/{name}/"), format!("api/resolve-cache/{section}/{name}/")])
        }
    }
}
