//! Reads the indexes that releases up to 0.4.0 have stored. They changed a page before they stored it, so no migration can restore it.

use super::Record;
use crate::Request;
use crate::body::Validator;
use crate::kinds::PACKAGE_INDEXES;
use crate::rules::matches;

impl Record {
    /// Whether the links in this page lead to the node already.
    pub fn is_rewritten(&self, request: &Request) -> bool {
        self.is_bound_to_address() && request.has_links()
    }

    /// Whether this index was stored for the clients of one address of the node.
    pub(super) fn is_bound_to_address(&self) -> bool {
        self.body.validator == Validator::Weak && self.base.is_none()
    }

    /// Whether this is a changed page that was stored with the request's address and settings.
    pub(super) fn is_earlier_page_for(&self, request: &Request) -> bool {
        if self.is_bound_to_address() {
            request.is_index()
                && !may_be_wrongly_rewritten(request)
                && self.has_variant(request, Some(rewritten_form(request)))
        } else {
            request.is_page() && self.has_variant(request, Some(hidden_keys_form(request)))
        }
    }
}

/// Returns the line in the secondary cache key of a page without the keys in `drop_keys`.
pub(super) fn hidden_keys_form(request: &Request) -> String {
    format!("hides {}", request.rules.drop_keys.join(" "))
}

/// Like [`hidden_keys_form`], for a page whose links lead to one address of the node too.
pub(super) fn rewritten_form(request: &Request) -> String {
    let links = request.rules.links.iter().map(|place| place.root() + place.path());
    let changes: Vec<String> = links.chain(request.rules.drop_keys.iter().cloned()).collect();
    format!("links to {}{} {}", request.node, request.front, changes.join(" "))
}

/// Whether a body must stay as it is, although releases up to 0.3.0 may have taken it for a page.
fn may_be_wrongly_rewritten(request: &Request) -> bool {
    let fits = |pattern: &str| matches(pattern, request.path_at_server());
    let is_package_index = request.rules.has_packages && PACKAGE_INDEXES.iter().any(|pattern| fits(pattern));
    (is_package_index || request.rules.rewrite.iter().any(|pattern| fits(pattern))) && !request.is_page()
}
