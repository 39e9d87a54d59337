//! Finds files: at an origin of this node, or at one of another node.

mod lookup;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use fabric_content::outside::{DirectoryError, Tickets};
use fabric_content::{Content, Directory as _, Object, OriginError};
use fabric_store::Store;
use naming::{Component, Digest, Name, NameError, NameRef, NodeId};
use naming_directory::catalog::capacity::COPIES_OF_A_NAME;
use naming_directory_client::client::Copy;
use node_budget::limit;
use prost::Message as _;
use quick_cache::sync::Cache;
use tokio::sync::{Mutex, Semaphore, watch};
use tokio::time::{Instant, timeout};

use super::descriptions::Descriptions;
use super::local::Folder;
use super::origin::{self, FileTree, OriginFile};
use super::remote::Remote;
use crate::config::Place;
use crate::peer::neighbours::{Holder, Neighbours};
use crate::peer::wire::{Entry, Failure, File, MARK, MAX_LOOKUPS, MAX_READS, STALE_MARK, Thing};
use crate::tables::{Fill, NameTable, name_table};
use lookup::Seen;

pub(crate) use lookup::{RECENT, STALE_TIMEOUT};

/// How long a starting node may take to learn of the other nodes. Until then their origins only seem to be away.
const JOINING: Duration = Duration::from_secs(3);
/// How long requests to resume without `If-Range` are refused after a change has cut a download. `wget` tries again within ten seconds.
const REFUSE_RESUME: Duration = Duration::from_secs(60);
/// The memory for the descriptions of files: about 100,000.
pub(crate) const DESCRIPTION_BYTES: u64 = 40 << 20;
/// Entries of the tables of cut downloads and of versions.
const MAX_FILES: usize = 100_000;
/// Pause between two attempts to tell the directory about this node's origins.
const PAUSE: Duration = Duration::from_secs(1);
/// The longest time between two checks that the directory lists this node's origins.
const CHECK_ORIGINS: Duration = Duration::from_secs(10);

/// All files that this node can give.
pub(crate) struct Files {
    own: watch::Sender<OwnOrigins>,
    neighbours: Arc<Neighbours>,
    pub(crate) content: Content,
    /// `/files`, below which files have their names.
    root: Name,
    /// `/origin`, below which nodes publish their origins.
    origins: Name,
    descriptions: Descriptions,
    started: Instant,
    seen: NameTable<Arc<Mutex<Seen>>>,
    /// The time at which a change of a file last cut a download.
    cut: Cache<Name, Instant>,
    /// The versions that NDN clients know, by file and number. They stay readable when a file is replaced.
    pub(crate) versions: Cache<(Name, u64), KnownVersion>,
}

/// A version of a file that NDN clients have read.
#[derive(Clone, Copy)]
pub(crate) struct KnownVersion {
    pub(crate) file: File,
    /// The time of its last use.
    pub(crate) used: Instant,
    /// The time of the last check that the file has not been deleted.
    pub(crate) checked: Instant,
}

/// The origins of this node, by their name.
pub(crate) type OwnOrigins = BTreeMap<String, Arc<Own>>;

/// An origin of this node.
pub(crate) struct Own {
    /// `None` for an HTTP origin, which only the [HTTP cache](crate::http) reads.
    folder: Option<Arc<dyn FileTree>>,
    pub(crate) place: Place,
    /// The reason why the folder could not be opened at the last probe.
    pub(crate) fault: watch::Sender<Option<String>>,
    /// Permits for the chunk reads of other nodes.
    pub(crate) reads: Semaphore,
    /// Permits for the lookups of other nodes. Their hits need lookups, so busy reads must not use these up.
    pub(crate) lookups: Semaphore,
}

/// Opens the origins of a configuration. Those that are `open` already and have not changed stay.
pub(crate) fn open_origins(places: &BTreeMap<String, Place>, open: &OwnOrigins) -> OwnOrigins {
    let own = |name: &str, place: &Place| match open.get(name) {
        Some(own) if own.place == *place => Arc::clone(own),
        old => Arc::new(open_origin(place, old.map(Arc::as_ref))),
    };
    places.iter().map(|(name, place)| (name.clone(), own(name, place))).collect()
}

/// Opens an origin. A folder keeps the open files of the `old` origin if the path is the same, because downloads still read them.
fn open_origin(place: &Place, old: Option<&Own>) -> Own {
    let folder = match (place, old) {
        (Place::Folder(new), Some(Own { place: Place::Folder(old), folder, .. })) if new.path == old.path => {
            folder.clone()
        }
        (Place::Folder(new), _) => Some(Arc::new(Folder::new(&new.path)) as Arc<dyn FileTree>),
        (Place::Web(_), _) => None,
    };
    Own {
        folder,
        place: place.clone(),
        fault: watch::Sender::default(),
        reads: Semaphore::new(MAX_READS),
        lookups: Semaphore::new(MAX_LOOKUPS),
    }
}

/// Returns the identity of an origin. Two nodes with the same URL have the same origin, two nodes with a folder have different
/// ones.
fn identity(name: &str, place: &Place, node: NodeId) -> Digest {
    match place {
        Place::Folder(folder) => Digest::of(format!("folder {node} {}", folder.path.display()).as_bytes()),
        Place::Web(web) => web.identity(name),
    }
}

/// An origin as the directory lists it.
struct ListedOrigin {
    /// The other nodes that have it and live. The nearest come first.
    nodes: Vec<Holder>,
    stale_if_error: bool,
}

/// A file that was found, ready to be read.
pub(crate) type Found = Arc<OriginFile>;

impl Files {
    pub(crate) fn new(
        neighbours: Arc<Neighbours>,
        content: Content,
        store: Store,
    ) -> Result<Self, NameError> {
        let (root, origins) = ("/files".parse()?, "/origin".parse()?);
        let own = watch::Sender::default();
        Ok(Self {
            own,
            neighbours,
            content,
            root,
            origins,
            descriptions: Descriptions(Arc::new(store)),
            started: Instant::now(),
            seen: name_table(DESCRIPTION_BYTES),
            cut: Cache::new(limit::scaled_len(MAX_FILES)),
            versions: Cache::new(limit::scaled_len(MAX_FILES)),
        })
    }

    /// Returns the origins of this node.
    pub(crate) fn own(&self) -> OwnOrigins {
        self.own.borrow().clone()
    }

    /// Returns a watch of this node's origins.
    pub(crate) fn watch_own(&self) -> watch::Receiver<OwnOrigins> {
        self.own.subscribe()
    }

    /// Replaces the origins of this node.
    pub(crate) fn set_own(&self, own: OwnOrigins) {
        self.own.send_replace(own);
    }

    /// Forgets the descriptions of the files below a name.
    pub(crate) fn forget(&self, prefix: NameRef<'_>) {
        let is_file = self
            .seen
            .remove(prefix.as_bytes())
            .is_some_and(|(_, seen)| seen.try_lock().is_ok_and(|seen| seen.is_file()));
        // The scan is needless below a file, and for an origin of this node, which is asked each time.
        if !is_file && self.own_origin(prefix).is_none() {
            self.seen.retain(|name, _| !name.as_name().starts_with(prefix));
        }
        self.versions.retain(|(name, _), _| !name.as_name().starts_with(prefix));
    }

    pub(crate) fn fill(&self) -> Fill {
        Fill { table: "descriptions", bytes: self.seen.weight(), capacity: self.seen.capacity() }
    }

    /// The prefix of all files.
    pub(crate) fn root(&self) -> &Name {
        &self.root
    }

    /// The names of the origins of this node, and of those that other nodes have.
    pub(crate) fn origins(&self) -> BTreeSet<Vec<u8>> {
        let mut names: BTreeSet<Vec<u8>> = self.own().into_keys().map(String::into_bytes).collect();
        let listed = self.neighbours.origins(self.origins.as_name()).unwrap_or_default();
        let origin = |(name, _): &(Name, _)| Some(name.as_name().components().nth(1)?.value().to_vec());
        names.extend(listed.iter().filter_map(origin));
        names
    }

    /// Forgets the description of a file if `error` says that its origin has another version. Returns the file's name then.
    pub(crate) fn forget_changed(&self, object: &Object, error: &OriginError) -> Option<Name> {
        let name = object.name.as_name().parent().filter(|_| *error == OriginError::Changed)?;
        self.seen.remove(name.as_bytes());
        Some(name.to_name())
    }

    /// Describes a file of this node's folders, if that needs no waiting.
    pub(crate) fn find_unchanged(&self, name: NameRef<'_>) -> Option<File> {
        self.own_origin(name)?.folder.as_ref()?.find_unchanged(name.strip_prefix(name.prefix(2))?)
    }

    /// Whether a file has lately changed while it was read.
    pub(crate) fn was_cut(&self, name: &Name) -> bool {
        self.cut.get(name).is_some_and(|at| at.elapsed() < REFUSE_RESUME)
    }

    /// Fails if the file's origin is no longer configured on any node. Cached metadata alone would not show that.
    pub(crate) fn check_origin(&self, name: NameRef<'_>) -> Result<(), Failure> {
        self.origin(name).map(drop)
    }

    /// Returns a version of a file for reading.
    pub(crate) fn open(&self, name: NameRef<'_>, file: File) -> Result<Found, Failure> {
        let (origin, path) = self.origin(name)?;
        let object = origin::object(name, file).map_err(Failure::gone)?;
        Ok(Arc::new(OriginFile { origin, path: path.to_name(), file, object }))
    }

    /// Fetches a chunk of a file from the nearest copy.
    pub(crate) async fn fetch(&self, found: &Found, index: u64) -> Result<Bytes, OriginError> {
        let chunk = self.content.read_chunk(&(Arc::clone(found) as _), index).await;
        Ok(chunk.inspect_err(|error| _ = self.forget_changed(&found.object, error))?.bytes)
    }

    /// Notes that an error has cut a download.
    pub(crate) fn note_cut(&self, object: &Object, error: &OriginError) {
        if let Some(name) = self.forget_changed(object, error) {
            self.cut.insert(name, Instant::now());
        }
    }

    /// Whether this node has started without reaching the directory, and so knows no origins of other nodes.
    pub(crate) fn is_cut_off(&self) -> bool {
        self.neighbours.is_waiting() && self.started.elapsed() >= JOINING
    }

    /// Whether this node has just started, and still expects the directory's list of origins.
    pub(crate) fn awaits_origins(&self) -> bool {
        self.neighbours.is_waiting() && self.started.elapsed() < JOINING
    }

    /// Whether this node has just started, and is about to learn of other nodes and their origins.
    pub(crate) fn is_joining(&self) -> bool {
        self.started.elapsed() < JOINING && !self.neighbours.knows_fleet()
    }

    /// Whether a name belongs to an origin of this node.
    pub(crate) fn is_own(&self, name: NameRef<'_>) -> bool {
        self.own_origin(name).is_some()
    }

    /// Whether an origin is a folder of this node.
    pub(crate) fn is_folder(&self, origin: &str) -> bool {
        self.own.borrow().get(origin).is_some_and(|own| matches!(own.place, Place::Folder(_)))
    }

    /// Returns the origin of a name, if this node has it.
    pub(crate) fn own_origin(&self, name: NameRef<'_>) -> Option<Arc<Own>> {
        let origin = name.components().nth(1)?;
        self.own.borrow().get(std::str::from_utf8(origin.value()).ok()?).cloned()
    }

    /// Returns the origin of a name, and the path there.
    fn origin<'n>(&self, name: NameRef<'n>) -> Result<(Arc<dyn FileTree>, NameRef<'n>), Failure> {
        let path = name.strip_prefix(name.prefix(2)).unwrap_or_default();
        if let Some(own) = self.own_origin(name) {
            // A peer asks for an HTTP origin as a folder until the directory has told it the origin's kind.
            let Some(folder) = &own.folder else {
                return Err(Failure::unavailable("this origin is an HTTP server, not a folder"));
            };
            return Ok((Arc::clone(folder), path));
        }
        // Without the directory no node is known, but this node's own copies can be read.
        let Some(nodes) =
            self.nodes_with_origin(name).or_else(|| self.neighbours.is_waiting().then(Vec::new))
        else {
            let text = name.components().nth(1).map_or(&[][..], |part| part.value());
            return Err(Failure::gone(format!("no node has an origin `{}`", String::from_utf8_lossy(text))));
        };
        let (neighbours, name) = (Arc::clone(&self.neighbours), name.prefix(2).to_name());
        Ok((Arc::new(Remote { neighbours, name, nodes }), path))
    }

    /// Returns the other nodes that have the origin of a file and live, the near ones first. `None`: no node has it.
    pub(crate) fn nodes_with_origin(&self, name: NameRef<'_>) -> Option<Vec<Holder>> {
        Some(self.listed_origin(name)?.nodes)
    }

    /// Returns the directory's facts about the origin of a file. `None`: no node has it, or the directory has not listed it yet.
    fn listed_origin(&self, name: NameRef<'_>) -> Option<ListedOrigin> {
        let origin = self.origins.as_name().child(name.components().nth(1)?).ok()?;
        let listed = self.neighbours.origins(origin.as_name())?;
        // Two nodes may have different origins with this name. All readers get the same one.
        let same =
            listed.chunk_by(|(one, _), (other, _)| one.as_name().prefix(3) == other.as_name().prefix(3));
        let has_mark = |name: &Name, mark: &[u8]| {
            name.as_name().components().nth(3).is_some_and(|part| part.value() == mark)
        };
        let origins = same.map(|same| ListedOrigin {
            nodes: self.neighbours.living(same.iter().map(|(_, node)| *node)),
            stale_if_error: same.iter().any(|(name, _)| has_mark(name, STALE_MARK)),
        });
        origins.max_by_key(|origin| !origin.nodes.is_empty())
    }

    /// Keeps the directory's list of this node's origins up to date. Entries may be refused or removed, so it compares them with
    /// its local copy of the list from time to time.
    pub(crate) async fn announce(&self, node: NodeId) {
        let mut own = self.own.subscribe();
        self.content.may_publish().await;
        let (mut pause, mut is_announced) = (PAUSE, false);
        loop {
            let listed = self.neighbours.origins(self.origins.as_name()).unwrap_or_default();
            let origins = own.borrow_and_update().clone();
            let entries =
                origins.iter().flat_map(|(name, own)| self.entries(name, &own.place, node, &listed));
            let entries: Vec<Copy> = entries.collect();
            let own_names = listed.iter().filter(|(_, holder)| *holder == node).map(|(name, _)| name);
            let is_listed =
                own_names.collect::<BTreeSet<_>>() == entries.iter().map(|entry| &entry.name).collect();
            if !(is_announced && is_listed) {
                let announced = self.try_announce(&entries).await;
                is_announced = announced
                    .inspect_err(|error| tracing::debug!(%error, "the directory does not know this node's origins yet"))
                    .is_ok();
            }
            match timeout(pause, own.changed()).await {
                Ok(_) => (pause, is_announced) = (PAUSE, false),
                Err(_) if is_announced => pause = CHECK_ORIGINS.min(2 * pause),
                Err(_) => {}
            }
        }
    }

    /// Returns the entries of an origin in the directory. Its name is `/origin/NAME/IDENTITY`, so that it can move to another node
    /// while the old one is dead. An HTTP origin has a second entry, with [`MARK`] at the end.
    /// An origin with `stale_if_error` has a further entry, with [`STALE_MARK`] at the end.
    fn entries(&self, name: &str, place: &Place, node: NodeId, listed: &[(Name, NodeId)]) -> Vec<Copy> {
        let (digest, id) = (identity(name, place, node), node.to_string());
        let parts = [name.as_bytes(), digest.as_bytes(), MARK, id.as_bytes()].map(Component::generic);
        let name =
            |len| Name::of(self.origins.as_name().components().chain(parts.into_iter().take(len))).ok();
        let [Some(plain), Some(marked), Some(own)] = [2, 3, 4].map(name) else { return Vec::new() };
        let stale = plain.as_name().child(Component::generic(STALE_MARK)).ok();
        let (mut names, allows_stale) = match place {
            Place::Folder(folder) => (vec![plain], folder.stale_if_error),
            // Nodes without the section could not demand a certificate.
            Place::Web(web) => (
                web_entries([marked, plain], own, node, listed),
                web.rules.stale_if_error && web.client_ca().is_none(),
            ),
        };
        names.extend(stale.filter(|name| allows_stale && has_room(name, node, listed)));
        names.into_iter().map(|name| Copy { name, digest, length: 0 }).collect()
    }

    /// Publishes the origins of this node, and withdraws those that it no longer has.
    async fn try_announce(&self, own: &[Copy]) -> Result<(), DirectoryError> {
        self.neighbours.announce(own.to_vec()).await?;
        let listed = self.neighbours.origins(self.origins.as_name());
        let mut others =
            listed.ok_or_else(|| DirectoryError("it has not listed the origins yet".to_owned()))?;
        others.retain(|(name, _)| own.iter().all(|own| own.name != *name));
        let (gone, others): (Vec<_>, Vec<_>) =
            others.into_iter().partition(|(_, node)| self.neighbours.is_this(*node));
        for (name, node) in others {
            let origin = name.as_name().parent();
            // `/origin/NAME/IDENTITY`. Longer names add nothing to it.
            let is_other = |own: &Copy| {
                own.name.as_name().prefix(2) == name.as_name().prefix(2)
                    && own.name.as_name().prefix(3) != name.as_name()
            };
            if name.as_name().components().count() == 3
                && own.iter().any(is_other)
                && !self.neighbours.living([node]).is_empty()
            {
                let origin = origin.unwrap_or_default();
                tracing::error!(%origin, %node, "another node has a different origin with this name: other nodes read only one of them; rename one");
            }
        }
        let gone: Vec<Name> = gone.into_iter().map(|(name, _)| name).collect();
        self.neighbours.withdraw(&gone).await
    }

    /// The prefix of the names of origins in the directory.
    pub(crate) fn published(&self) -> &Name {
        &self.origins
    }
}

impl Tickets for Files {
    fn redeem(&self, object: &Object, ticket: &[u8]) -> Option<Arc<dyn fabric_content::Origin>> {
        Some(self.open(object.name.as_name().parent()?, File::decode(ticket).ok()?).ok()?)
    }
}

/// Selects the names under which a node publishes an HTTP origin. The `shared` names hold only 64 nodes. Each further node has its
/// `own` name below the first of them, and keeps it when a place becomes free.
fn web_entries(shared: [Name; 2], own: Name, node: NodeId, listed: &[(Name, NodeId)]) -> Vec<Name> {
    if has_published(&own, node, listed) || !has_room(&shared[0], node, listed) {
        return vec![own];
    }
    shared.into_iter().filter(|name| has_room(name, node, listed)).collect()
}

fn has_published(name: &Name, node: NodeId, listed: &[(Name, NodeId)]) -> bool {
    listed.iter().any(|(other, holder)| other == name && *holder == node)
}

/// Whether the directory takes a name from a node.
fn has_room(name: &Name, node: NodeId, listed: &[(Name, NodeId)]) -> bool {
    has_published(name, node, listed)
        || listed.iter().filter(|(other, _)| other == name).count() < COPIES_OF_A_NAME
}

/// A folder of origins, as a listing.
pub(crate) fn folder_of(names: BTreeSet<Vec<u8>>) -> Thing {
    let entry = |name: Vec<u8>| Entry { name: name.into(), is_folder: true, length: 0, modified: 0 };
    Thing { entries: names.into_iter().map(entry).collect(), ..Thing::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_65th_node_of_an_origin_publishes_a_name_of_its_own() {
        let [marked, plain, own] = ["/o/web", "/o", "/o/web/65"].map(|text| text.parse::<Name>().unwrap());
        let (shared, id) = ([marked, plain], |number| NodeId::new(number).unwrap());
        let listed = |nodes: u64| -> Vec<_> {
            shared.iter().flat_map(|name| (1..=nodes).map(move |node| (name.clone(), id(node)))).collect()
        };
        let entries = |node, listed: &[_]| web_entries(shared.clone(), own.clone(), id(node), listed);
        assert_eq!(entries(64, &listed(63)), shared);
        assert_eq!(entries(64, &listed(64)), shared);
        assert_eq!(entries(65, &listed(64)), std::slice::from_ref(&own));
        let with_room = [listed(10), vec![(own.clone(), id(65))]].concat();
        assert_eq!(entries(65, &with_room), std::slice::from_ref(&own));
    }
}
