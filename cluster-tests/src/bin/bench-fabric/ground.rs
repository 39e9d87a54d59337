//! The servers: an origin, and nodes and nginx as caches in front of it.

use std::error::Error;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, SystemTime};

use cluster_tests::bench::cpu_time;
use cluster_tests::fleet::{CLIENT, Fleet, address, id};
use cluster_tests::nginx::Nginx;
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};

use crate::reader;

/// The node with the directory. It starts first.
pub(crate) const FIRST: u64 = 1;
/// The least memory that a node accepts.
pub(crate) const LEAST_MEMORY_BYTES: u64 = 64 << 20;
/// The origin logs the bytes of its replies from this folder. It has the name that registries use.
pub(crate) const LOGGED: &str = "v2";
const ORIGIN_PORT: u16 = 8000;
const NGINX_PORT: u16 = 8001;
const NODE_PORT: u16 = 8002;

/// The servers of a case, in a network namespace of their own. Each node is in another rack.
pub(crate) struct Ground {
    /// The address at which caches reach the origin.
    pub(crate) upstream: SocketAddr,
    // Dropped before the folder of the fleet.
    proxies: Vec<Nginx>,
    _origin: Nginx,
    pub(crate) fleet: Fleet,
}

/// A node or an nginx that runs.
#[derive(Clone)]
pub(crate) struct Cache {
    pub(crate) address: SocketAddr,
    pub(crate) processes: Vec<u32>,
}

impl Cache {
    /// Returns the seconds of processor time that the cache has used.
    pub(crate) fn cpu_s(&self) -> f64 {
        self.processes.iter().copied().filter_map(cpu_time::of).sum::<Duration>().as_secs_f64()
    }
}

/// When nginx asks the origin about a file that it has.
#[derive(Clone, Copy)]
pub(crate) enum Revalidation {
    Never,
    /// With a conditional request, as a node does by default.
    EachTime,
}

impl Ground {
    /// Starts an origin that serves the folder `files`.
    pub(crate) fn new(files: &Path) -> Result<Self, Box<dyn Error>> {
        let fleet = Fleet::prepare("bench-fabric", &[FIRST]);
        let upstream = (address(CLIENT), ORIGIN_PORT).into();
        // Only nginx reads `X-Accel-Expires`. With a time in the past it keeps a file, and revalidates it for each request.
        // The origin sends it only to an nginx that asks for it, because a custom header costs a node CPU time.
        let serve = format!(
            "root {files:?}; access_log off; keepalive_requests 1000000; add_header X-Accel-Expires $http_x_expires;
             location /files/ {{ alias \"{}/\"; }}
             location /fresh/ {{ rewrite ([^/]*)$ /$1 break; add_header Cache-Control 'public, max-age=3600'; }}
             location /{LOGGED}/ {{ default_type application/octet-stream; access_log {:?} bytes; }}",
            files.display(),
            fleet.path("sent"),
        );
        let origin = Nginx::start(&fleet.path("origin"), upstream, "log_format bytes $bytes_sent;", &serve)?;
        (1..=3).try_for_each(|rack| random_file(&files.join(format!("probe-{rack}")), 1 << 20))?;
        Ok(Self { upstream, proxies: Vec::new(), _origin: origin, fleet })
    }

    /// Starts a node whose disk has room for `disk_bytes` of files. `keys` go into its `[[origin]]`.
    pub(crate) fn node(&mut self, node: u64, memory_bytes: u64, disk_bytes: u64, keys: &str) -> Cache {
        if node != FIRST {
            self.fleet.configure(node, &[FIRST], "");
        }
        let cache = self.start_node(node, memory_bytes, disk_bytes, keys);
        self.wait_connected(node, &cache);
        cache
    }

    /// Starts three nodes with the least memory, which all vote in the directory. `keys` go into their `[[origin]]`.
    pub(crate) fn three_voters(&mut self, keys: &str) -> [Cache; 3] {
        let nodes = [1, 2, 3];
        let caches = nodes.map(|node| {
            self.fleet.configure(node, &nodes, &format!("founders = {:?}", nodes.map(id)));
            self.start_node(node, LEAST_MEMORY_BYTES, 0, keys)
        });
        for (node, cache) in nodes.into_iter().zip(&caches) {
            self.wait_connected(node, cache);
        }
        caches
    }

    fn start_node(&mut self, node: u64, memory_bytes: u64, disk_bytes: u64, keys: &str) -> Cache {
        let address = SocketAddr::from((address(node), NODE_PORT));
        let content = format!(
            "[content]\nlisten = \"{}:9340\"\nclients = [\"10.64.0.0/24\"]\nmemory = \"{}MiB\"\ndisk = {:?}\n\
             capacity = \"{}MiB\"\n[[origin]]\nname = \"files\"\nurl = \"http://{}/\"\nlisten = \"{address}\"\n{keys}\n",
            address.ip(),
            memory_bytes.max(LEAST_MEMORY_BYTES) >> 20,
            self.fleet.data(node).join("content"),
            (disk_bytes >> 20) * 5 / 4 + 1024,
            self.upstream,
        );
        self.fleet.add_sections(node, &content);
        self.fleet.start(node);
        Cache { address, processes: vec![self.fleet.process_id(node)] }
    }

    /// Waits until a node has published a copy. It is then connected to the origin and to the directory.
    fn wait_connected(&self, node: u64, cache: &Cache) {
        self.fleet.wait("a first file", |_| reader::read(cache.address, &[format!("/probe-{node}")]).ok());
        self.wait_published(node, 1);
    }

    /// Starts a node without a disk. It has the HTTP origin, or else reads from the first node.
    pub(crate) fn node_in_memory(&mut self, node: u64, memory_mib: u64, has_origin: bool) -> Cache {
        let origin = format!("[[origin]]\nname = \"files\"\nurl = \"http://{}/\"\n", self.upstream);
        self.node_with(node, memory_mib, if has_origin { &origin } else { "" })
    }

    /// Starts a node without a disk. It has these `origins`, and knows one that is called `files`.
    pub(crate) fn node_with(&mut self, node: u64, memory_mib: u64, origins: &str) -> Cache {
        if node != FIRST {
            self.fleet.configure(node, &[FIRST], "");
        }
        let address = SocketAddr::from((address(node), 9340));
        let content = format!(
            "[content]\nlisten = \"{address}\"\nclients = [\"10.64.0.0/24\"]\nmemory = \"{memory_mib}MiB\"\n{origins}"
        );
        self.fleet.add_sections(node, &content);
        self.fleet.start(node);
        self.fleet.wait("a first file", |_| reader::read(address, &["/files/probe-1".to_owned()]).ok());
        Cache { address, processes: vec![self.fleet.process_id(node)] }
    }

    /// Returns the bytes that a node has fetched from its origins.
    pub(crate) fn origin_bytes(&self, node: u64) -> u64 {
        self.fleet
            .wait("a status", |fleet| fleet.admin(node).status().ok()?["content"]["origin_bytes"].as_u64())
    }

    /// Starts an nginx with these directives in `rack`.
    pub(crate) fn start_nginx(
        &self,
        rack: u64,
        http: &str,
        server: &str,
    ) -> Result<(Cache, Nginx), Box<dyn Error>> {
        let address = (address(rack), NGINX_PORT).into();
        let nginx = Nginx::start(&self.fleet.path(&format!("proxy-{rack}")), address, http, server)?;
        // A cache also has a manager and a loader. The loader is the last, and ends after a minute.
        let (workers, has_cache) =
            (std::thread::available_parallelism()?.get(), http.contains("proxy_cache_path"));
        let all = workers + if has_cache { 2 } else { 0 };
        let mut processes =
            self.fleet.wait("nginx's workers", |_| Some(nginx.workers()).filter(|found| found.len() >= all));
        processes.truncate(workers + 1);
        Ok((Cache { address, processes }, nginx))
    }

    /// Starts nginx as a caching proxy. Its slices are as long as a node's chunks.
    pub(crate) fn nginx(&mut self, revalidation: Revalidation) -> Result<Cache, Box<dyn Error>> {
        self.nginx_with(revalidation, "tcp_nopush on;")
    }

    /// The same, with other `tcp` directives.
    pub(crate) fn nginx_with(
        &mut self,
        revalidation: Revalidation,
        tcp: &str,
    ) -> Result<Cache, Box<dyn Error>> {
        let rack = self.proxies.len() as u64 + 1;
        let folder = self.fleet.path(&format!("proxy-{rack}"));
        let http = format!(
            "proxy_cache_path {:?} keys_zone=bench:10m use_temp_path=off;
             upstream origin {{ server {}; keepalive 64; keepalive_requests 1000000; }}",
            folder.join("cache"),
            self.upstream,
        );
        let validity = match revalidation {
            Revalidation::Never => "proxy_cache_valid 200 206 1h;",
            Revalidation::EachTime => "proxy_set_header X-Expires @1; proxy_cache_revalidate on;",
        };
        // More buffers make nginx slower: it holds those of all slices until the reply ends.
        let server = format!(
            "access_log off; keepalive_requests 1000000; {tcp} open_file_cache max=4096;
             location / {{
               proxy_pass http://origin; proxy_http_version 1.1; proxy_set_header Connection '';
               proxy_buffers 4 32k;
               slice 1m; proxy_set_header Range $slice_range;
               proxy_cache bench; proxy_cache_key $uri$slice_range; proxy_cache_lock on; {validity}
             }}"
        );
        let (cache, proxy) = self.start_nginx(rack, &http, &server)?;
        reader::read(cache.address, &[format!("/probe-{rack}")])?;
        self.proxies.push(proxy);
        Ok(cache)
    }

    /// Starts an nginx that honours lifetimes, and assumes an hour without one. It has no slices, which would only cost it time with whole
    /// files.
    pub(crate) fn nginx_without_slices(&mut self) -> Result<Cache, Box<dyn Error>> {
        let rack = self.proxies.len() as u64 + 1;
        let http = format!(
            "proxy_cache_path {:?} levels=1 keys_zone=all:32m use_temp_path=off inactive=1d;
             upstream origin {{ server {}; keepalive 64; keepalive_requests 1000000; }}",
            self.fleet.path(&format!("proxy-{rack}/cache")),
            self.upstream,
        );
        let server = "access_log off; keepalive_requests 1000000; tcp_nopush on; open_file_cache max=4096;
             location / {
               proxy_pass http://origin; proxy_http_version 1.1; proxy_set_header Connection '';
               proxy_buffer_size 32k; proxy_buffers 4 64k;
               proxy_cache all; proxy_cache_key $uri; proxy_cache_lock on; proxy_cache_valid 200 1h;
             }";
        let (cache, proxy) = self.start_nginx(rack, &http, server)?;
        self.proxies.push(proxy);
        Ok(cache)
    }

    /// Writes the cached files of each nginx to the disk.
    pub(crate) fn write_back(&self) -> io::Result<()> {
        self.each_cached_file(File::sync_data)
    }

    /// Removes the cached files of each nginx from the kernel's page cache.
    pub(crate) fn empty_page_cache(&self) -> io::Result<()> {
        // The kernel drops only clean pages.
        self.write_back()?;
        self.each_cached_file(|file| Ok(posix_fadvise(file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED)?))
    }

    fn each_cached_file(&self, visit: impl Fn(&File) -> io::Result<()>) -> io::Result<()> {
        let racks = 1..=self.proxies.len();
        let mut folders = Vec::from_iter(racks.map(|rack| self.fleet.path(&format!("proxy-{rack}/cache"))));
        while let Some(folder) = folders.pop() {
            for entry in fs::read_dir(folder)? {
                match entry?.path() {
                    path if path.is_dir() => folders.push(path),
                    path => visit(&File::open(path)?)?,
                }
            }
        }
        Ok(())
    }

    /// Returns the number of chunks that a node has written to its disk and published.
    pub(crate) fn published(&self, node: u64) -> u64 {
        self.fleet.wait("a status", |fleet| {
            fleet.admin(node).status().ok()?["content"]["published_copies"].as_u64()
        })
    }

    /// Waits until a node has published so many chunks since its start.
    pub(crate) fn wait_published(&self, node: u64, chunks: u64) {
        self.fleet.wait("copies in the directory", |_| (self.published(node) >= chunks).then_some(()));
    }

    /// Returns the bytes that the origin sent from [`LOGGED`]. Ends the caches first: a reply is logged when it ends.
    pub(crate) fn registry_bytes(mut self) -> Result<u64, Box<dyn Error>> {
        self.proxies.clear();
        self.fleet.running().into_iter().for_each(|node| self.fleet.kill(node));
        self.logged_bytes()
    }

    /// Returns the bytes of the origin's finished replies from [`LOGGED`], with their headers.
    pub(crate) fn logged_bytes(&self) -> Result<u64, Box<dyn Error>> {
        Ok(fs::read_to_string(self.fleet.path("sent"))?
            .lines()
            .map(str::parse::<u64>)
            .sum::<Result<_, _>>()?)
    }
}

/// Writes a file with random bytes. It is an hour old, because a cache may distrust a file that has just changed.
pub(crate) fn random_file(path: &Path, bytes: u64) -> io::Result<()> {
    let mut file = File::create(path)?;
    io::copy(&mut File::open("/dev/urandom")?.take(bytes), &mut file)?;
    file.set_modified(SystemTime::now() - Duration::from_secs(3600))?;
    // Else the kernel writes it during a measurement.
    file.sync_data()
}

/// Returns so many paths at which the origin serves `file` with a lifetime of an hour. Each `set` has other paths.
pub(crate) fn fresh_paths(set: &str, count: usize, file: &str) -> Vec<String> {
    (0..count).map(|number| format!("/fresh/{set}/{number}/{file}")).collect()
}

/// Returns the programs in the order of a round. They take turns in being the first.
pub(crate) fn in_turn<T>(programs: &[T], round: usize) -> impl Iterator<Item = &T> {
    programs.iter().cycle().skip(round).take(programs.len())
}
