//! Keeps the node's address out of npm's lock files.
//!
//! npm itself sends requests for its public registry to the configured one, and writes the public URL into the lock file. So it gets the
//! pages of that registry with their links as they are. Other clients would read past the node, and get rewritten links.

use http::{HeaderMap, header};

use crate::Request;

/// The name of the origin for the public registry.
pub const PUBLIC_REGISTRY: &str = "registry.npmjs.org";

/// Whether the client of a request points the links of a page at the node itself. npm 11.3 to 11.5 fail to do so for a node without TLS.
pub(crate) fn rewrites_itself(request: &Request) -> bool {
    let version = || {
        let mut numbers =
            request.headers.get(header::USER_AGENT)?.to_str().ok()?.strip_prefix("npm/")?.split('.');
        Some((numbers.next()?.parse::<u32>().ok()?, numbers.next()?.parse::<u32>().ok()?))
    };
    request.front.strip_prefix('/') == Some(PUBLIC_REGISTRY)
        && version().is_some_and(|version| version.0 >= 9 && !matches!(version, (11, 3..=5)))
}

/// Whether a path is `[/@SCOPE]/NAME/-/NAME-VERSION.tgz`. `npm pack` requests such a link without the origin's name in front.
pub fn is_bare_tarball(path: &str) -> bool {
    let Some((package, file)) = path.strip_suffix(".tgz").and_then(|path| path.split_once("/-/")) else {
        return false;
    };
    let name = package.trim_prefix("/@").split_once('/').map(|(_, name)| name);
    !file.contains('/') && name.is_some_and(|name| file.starts_with(name))
}

/// Removes a login from the request for a bare tarball, unless it is a token of the public registry. npm sends the login of the registry
/// whose page had the link.
pub fn drop_foreign_login(request: &mut HeaderMap) {
    if request.get(header::AUTHORIZATION).is_some_and(|login| !login.as_bytes().starts_with(b"Bearer npm_")) {
        request.remove(header::AUTHORIZATION);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::request::tests::request;

    #[test]
    fn only_npm_gets_the_public_links() {
        for (front, agent, is_rewritten) in [
            ("/registry.npmjs.org", "npm/10.9.2 node/v22.1.0", false),
            ("/registry.npmjs.org", "npm/11.3.0 node/v22.1.0", true),
            ("/registry.npmjs.org", "yarn/1.22.22 npm/? node/v22.1.0", true),
            ("/npm.example", "npm/10.9.2 node/v22.1.0", true),
        ] {
            let request =
                Request { front: front.to_owned(), ..request("npm", "/a", &[("user-agent", agent)]) };
            assert_eq!((request.is_page(), request.is_index()), (is_rewritten, true), "{front} {agent}");
        }
    }

    #[test]
    fn a_tarball_of_a_named_origin_is_not_bare() {
        let paths = ["/a/-/a-1.tgz", "/@s/a/-/a-1.tgz", "/a/a/-/a-1.tgz", "/a/@s/a/-/a-1.tgz", "/a/-/b.tgz"];
        assert_eq!(paths.map(is_bare_tarball), [true, true, false, false, false]);
    }
}
