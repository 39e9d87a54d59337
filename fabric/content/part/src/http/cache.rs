//! The state that all requests share.

pub(super) mod gate;
pub(super) mod grants;

use std::sync::Arc;

use fabric_content::chunk::CHUNK_LEN;
use fabric_content::{Content, Object, Store};
use fabric_web::body::Validator;
use fabric_web::decision::{Coverage, Selection};
use fabric_web::{Record, Sha256};
use node_budget::{Priority, Reservation};

use super::caller::{ByName, Role};
use super::records::Records;
use super::request::ClientRequest;
use super::sites::Sites;
use super::upstream::Forwarder;
use crate::tables::{NameTable, name_table};
use gate::Gates;
use grants::Grants;

/// The bytes that are looked up before the response to a seek begins. Later gaps are fetched on the way.
const SEEK_LOOKAHEAD: u64 = 64 * CHUNK_LEN;
/// The memory for the commits of revisions: about 2,500.
const COMMIT_BYTES: u64 = 1 << 20;

/// Returns the number of selected bytes that are looked up before their response begins.
pub(super) fn lookahead(selection: &Selection) -> u64 {
    if selection.may_be_seek() { SEEK_LOOKAHEAD } else { u64::MAX }
}

/// The selected bytes that this node had at the time of a lookup.
pub(crate) struct Located {
    pub(crate) coverage: Coverage,
    /// Whether the coverage counts bytes that a transfer has yet to bring. That transfer ends if its own readers leave.
    pub(crate) is_arriving: bool,
    /// The object with the verified bytes of the same digest, if that is to be read first.
    pub(crate) verified: Option<Object>,
}

impl Located {
    /// Whether a reader that begins now may have to request some of the bytes.
    pub(crate) fn may_have_gaps(&self) -> bool {
        self.coverage != Coverage::Complete || self.is_arriving
    }
}

impl From<Coverage> for Located {
    fn from(coverage: Coverage) -> Self {
        Self { coverage, is_arriving: false, verified: None }
    }
}

pub(super) struct Cache {
    pub(super) content: Content,
    pub(super) store: Arc<dyn Store>,
    pub(super) sites: Arc<Sites>,
    pub(super) records: Arc<Records>,
    pub(super) gates: Arc<Gates>,
    pub(super) grants: Grants,
    pub(super) upstream: Forwarder,
    /// The commit in each cached description of a hub's revision, by the name of its object.
    pub(super) commits: NameTable<Option<String>>,
    /// The length up to which a whole object is fetched to its end although its readers have left. It limits an index too.
    pub(super) max_unattended: u64,
}

impl Cache {
    pub(super) fn new(
        content: Content,
        store: Arc<dyn Store>,
        sites: Arc<Sites>,
        records: Arc<Records>,
        upstream: Forwarder,
        config: &crate::Config,
    ) -> Self {
        Self {
            upstream,
            gates: Arc::default(),
            grants: Grants::new(),
            commits: name_table(COMMIT_BYTES),
            max_unattended: config.capacity() / 4,
            content,
            store,
            sites,
            records,
        }
    }

    /// Reserves memory for a body that is held whole. `None` if the budget is used up.
    pub(super) fn reserve(&self, bytes: u64) -> Option<Reservation> {
        self.content.budget().try_reserve(bytes, Priority::Transfer)
    }

    /// Returns the record of the body that was found to have a digest. It may belong to another URL.
    pub(super) async fn verified(
        &self,
        request: &ClientRequest,
        digest: Option<Sha256>,
    ) -> Option<Arc<Record>> {
        self.records.all(&request.site.digest_name(digest)?).await.next()
    }

    /// Whether an object is public at the URL from which it was fetched.
    pub(super) async fn is_public(&self, object: &Object) -> bool {
        let Some(key) = object.name.as_name().parent() else { return false };
        self.records.all(&key.to_name()).await.any(|record| record.is_public && record.object == *object)
    }

    /// Returns how many of the selected bytes are cached. Looks at the first `lookahead` bytes.
    pub(super) async fn locate(
        &self,
        request: &ClientRequest,
        selection: &Selection,
        lookahead: u64,
    ) -> Located {
        let record = &selection.record;
        if request.placement.is_some() && record.body.validator != Validator::Weak {
            return self.pooled_coverage(request, selection, lookahead).await;
        }
        if let Some(verified) =
            self.verified(request, record.body.digest()).await.filter(|verified| verified.body == record.body)
        {
            let located = self.coverage(request, &verified.object, selection, lookahead).await;
            if matches!(located.coverage, Coverage::Start | Coverage::Complete) {
                return Located { verified: Some(verified.object.clone()), ..located };
            }
        }
        // If the store has lost that body since, its reader fetches it before the response begins.
        if self.records.take_listed_body(&request.http.key, record) {
            return Coverage::Complete.into();
        }
        self.coverage(request, &record.object, selection, lookahead).await
    }

    /// Returns the coverage of the first slice. The owners of the others answer for themselves.
    async fn pooled_coverage(
        &self,
        request: &ClientRequest,
        selection: &Selection,
        lookahead: u64,
    ) -> Located {
        let object = &selection.record.object;
        let first = Selection { range: request.first_slice(selection), ..selection.clone() };
        let located = self.coverage(request, object, &first, lookahead).await;
        match located.coverage {
            Coverage::Complete => located,
            // A reader of this node may be requesting the same slice now. The read engine lets them share it.
            _ if matches!(request.caller.by_name(), ByName::Version(_))
                && self.content.downloads().has(object) =>
            {
                Coverage::Start.into()
            }
            // Only the owner knows whether the request needs the origin.
            _ if request.is_owned_elsewhere() => Coverage::Nothing.into(),
            _ => located,
        }
    }

    async fn coverage(
        &self,
        request: &ClientRequest,
        object: &Object,
        selection: &Selection,
        lookahead: u64,
    ) -> Located {
        let Selection { record, range, .. } = selection;
        // The gaps of a body without a strong validator cannot be filled.
        let end = if record.body.validator == Validator::Weak {
            range.end
        } else {
            range.end.min(range.start.saturating_add(lookahead))
        };
        let mut position = range.start;
        let mut is_arriving = false;
        loop {
            position = self.content.objects().cached_until(object, position..end).await;
            if position == end {
                return Located { coverage: Coverage::Complete, is_arriving, verified: None };
            }
            if let Some(coming) = self.content.downloads().brings(object, range.start, position)
                && request.caller.role() != Role::Holder
            {
                position = coming.min(end);
                is_arriving = true;
                continue;
            }
            // A transfer may have stored these bytes just before it ended.
            if self.content.objects().cached_until(object, position..position + 1).await <= position {
                break;
            }
        }
        let coverage = if position > range.start {
            Coverage::Start
        } else if request.caller.role() != Role::Holder
            && self.content.objects().gap_end(object, range.clone()).await < range.end
        {
            Coverage::Later
        } else {
            Coverage::Nothing
        };
        Located { coverage, is_arriving, verified: None }
    }
}
