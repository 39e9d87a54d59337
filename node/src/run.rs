//! Makes the parts that the configuration asks for, runs them, and drains them when the node is told to stop.

use std::io::Write as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use content_part::ContentPart;
use fabric_switch::{Clock, Functions, Switch};
use hdfs_part::HdfsPart;
use memcached_part::path::PathPools;
use memcached_part::proxy::Spans;
use memcached_part::{Memcached, config::default_threads, embedded};
use naming_directory_part::Directory;
use node_part::{BoxError, Draining, GRACE, Part, listen, systemd, tls};
use stream_part::KafkaPart;
use stream_part::filters::Filters;
use tokio::net::TcpListener;
use tokio::runtime::Builder;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tokio::task::{JoinError, JoinSet};

use crate::cli::RunOptions;
use crate::config::{Config, File};
use crate::interests::{self, OnPath};
use crate::reload::Reloader;
use crate::status::Registry;
use crate::telemetry::Telemetry;
use crate::{admin, config};

/// Runs a node until it is told to stop.
///
/// # Errors
/// If the node cannot start, or a part ends by itself. The message says what to do.
pub fn run(options: &RunOptions, mut telemetry: Telemetry) -> Result<(), BoxError> {
    let started = Instant::now();
    systemd::inherit();
    listen::raise_open_files();
    tls::install_provider();
    let (config, file) = configure(options)?;
    let tracer = telemetry.export(&config.telemetry, &config.node.name)?;
    let spans = tracer.map(|tracer| Spans::new(tracer, config.telemetry.sampling(), config.telemetry.keys));

    // The packet path comes first: the runtime's threads must not inherit the cores of its workers.
    let threads = default_threads();
    let store = config.memcached.embedded.as_ref();
    let store = store.map(|embedded| embedded::server(embedded, threads)).transpose()?;
    let server = store.as_ref().map(|store| &store.server);
    let (mut pools, mut filters, mut interests) = (None, None, None);
    let mut switch = None;
    if let Some(config_of_switch) = config.switch.clone() {
        let on_path = Arc::new(PathPools::new(&config.memcached, &config_of_switch, server)?);
        let on_datagrams = Arc::new(Filters::new(config.filters, &config_of_switch));
        interests = interests::open(config.content.as_ref(), &config_of_switch)?;
        let mut functions = vec![Arc::clone(&on_path) as Arc<dyn Functions>, Arc::clone(&on_datagrams) as _];
        functions
            .extend(interests.clone().map(|interests| Arc::new(OnPath(interests)) as Arc<dyn Functions>));
        switch = Some(Arc::new(Switch::start(config_of_switch, functions)?));
        pools = Some(on_path);
        filters = Some(on_datagrams);
    }
    let clock = switch.as_ref().map_or_else(Clock::kernel, |switch| switch.clock());

    let runtime = Builder::new_multi_thread().worker_threads(threads).enable_all().build()?;
    let served = runtime.block_on(async {
        let (drain, draining) = watch::channel(false);
        let admin = admin::listen(&config.admin)?;
        let sampling = config.telemetry.sampling();
        let memcached =
            Memcached::open(config.memcached, store, pools, clock, spans.as_ref(), sampling, &draining)
                .await?;
        let memcached = Arc::new(memcached);
        let mut parts: Vec<Arc<dyn Part>> = vec![Arc::clone(&memcached) as _];
        let content = match config.content {
            Some(content) => Some(content_part::Opened::open(content).await?),
            None => None,
        };
        let hdfs = config.hdfs.map(hdfs_part::Opened::open).transpose()?;
        let kafka = config.kafka.map(stream_part::Opened::open).transpose()?;
        // The last part that may fail to open, because its threads have to be stopped in order.
        let (channels, declare) = content_part::Channels::new();
        let (views, declare_views) = stream_part::Channels::new();
        let (leases, declare_leases) = memcached_part::Channels::new();
        let mut declare_all = vec![declare_views, declare_leases];
        declare_all.extend(content.is_some().then_some(declare));
        let mut directory = None;
        if let Some(config_of_directory) = config.directory {
            match Directory::open(config_of_directory, &config.node, declare_all).await {
                Ok(opened) => directory = Some(Arc::new(opened)),
                Err(error) if file.is_none() => {
                    tracing::warn!(%error, "the node goes on without a directory")
                }
                Err(error) => return Err(error.into()),
            }
        }
        if let Some(directory) = &directory {
            memcached.join(Arc::clone(directory), leases);
        }
        let topics = filters.as_ref().map_or_else(Vec::new, |filters| filters.topics());
        let kafka = kafka.map(|kafka| KafkaPart::new(kafka, &config.node, directory.clone(), views, topics));
        parts.extend(kafka.map(|kafka| Arc::new(kafka) as Arc<dyn Part>));
        if let Some(content) = content {
            let content =
                ContentPart::new(content, &config.node, directory.clone(), channels, interests, sampling)?;
            parts.extend(hdfs.map(|hdfs| Arc::new(HdfsPart::new(hdfs, content.content())) as Arc<dyn Part>));
            parts.push(Arc::new(content));
        }
        parts.extend(directory.map(|directory| directory as Arc<dyn Part>));
        parts.extend(filters.map(|filters| filters as Arc<dyn Part>));
        parts.extend(switch.clone().map(|switch| switch as Arc<dyn Part>));
        memcached.begin()?;
        let registry = Arc::new(Registry::new(config.node.name, started, parts));
        serve(registry, file, config.admin, admin, drain, draining).await
    });
    runtime.shutdown_timeout(Duration::from_millis(100));
    served
}

/// Reads the configuration, with the options of the command line in place of its keys. Also returns the file, if there is one.
fn configure(options: &RunOptions) -> Result<(Config, Option<(PathBuf, File)>), BoxError> {
    let file = match &options.config {
        Some(path) => File::open(path)?,
        None => File::default_configuration(options.serve.as_deref())?,
    };
    let data = options.data.as_ref().map(std::path::absolute).transpose()?;
    let (config, problems) = file.read(|document| {
        document.check_files();
        for (section, key, value) in [
            ("embedded", "listen", options.listen.map(|listen| listen.to_string())),
            ("embedded", "memory", options.memory.map(|memory| memory.to_string())),
            ("admin", "listen", options.admin.map(|listen| listen.to_string())),
            ("node", "data", data.map(|data| data.display().to_string())),
        ] {
            if let Some(value) = value {
                document.set(section, key, &value);
            }
        }
    });
    let Some(config) = config else {
        let problems: Vec<String> = problems.iter().map(ToString::to_string).collect();
        return Err(format!("the configuration has errors\n{}", problems.join("\n")).into());
    };
    problems.iter().for_each(|problem| tracing::warn!("{problem}"));
    Ok((config, options.config.clone().map(|path| (path, file))))
}

/// Runs the parts and the admin server until a signal comes or a part ends.
async fn serve(
    registry: Arc<Registry>,
    file: Option<(PathBuf, File)>,
    config: config::Admin,
    admin: TcpListener,
    drain: watch::Sender<bool>,
    draining: Draining,
) -> Result<(), BoxError> {
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut hangup = signal(SignalKind::hangup())?;
    let (mut parts, mut last) = (JoinSet::new(), JoinSet::new());
    let (drain_last, draining_last) = watch::channel(false);
    for part in registry.parts() {
        let part = Arc::clone(part);
        if part.outlives_others() {
            last.spawn(part.run(draining_last.clone()));
        } else {
            parts.spawn(part.run(draining.clone()));
        }
    }
    let reloader = Arc::new(Reloader::new(file, Arc::clone(&registry)));
    let grace = registry.parts().iter().map(|part| part.grace()).max().unwrap_or(GRACE);
    let serves: Vec<String> = registry.parts().iter().flat_map(|part| part.serves()).collect();
    announce(&serves, admin.local_addr()?)?;
    systemd::release_inherited();
    systemd::notify("READY=1");
    let admin = tokio::spawn(admin::run(admin, registry, Arc::clone(&reloader), config, draining));

    let mut housekeeping = tokio::time::interval(Duration::from_secs(1));
    let failed = loop {
        tokio::select! {
            _ = housekeeping.tick() => { systemd::release_closed(); }
            _ = terminate.recv() => break None,
            _ = interrupt.recv() => break None,
            _ = hangup.recv() => reloader.log_reload().await,
            Some(ended) = parts.join_next() => if let Some(error) = failure(ended) { break Some(error) },
            Some(ended) = last.join_next() => if let Some(error) = failure(ended) { break Some(error) },
        }
    };
    match &failed {
        None => tracing::info!("told to stop: requests in flight are finished"),
        Some(error) => {
            tracing::error!(%error, "a part of the node has ended: requests in flight are finished")
        }
    }
    systemd::notify("STOPPING=1");
    for (drain, parts) in [(drain, parts), (drain_last, last)] {
        drain.send_replace(true);
        if tokio::time::timeout(grace + Duration::from_secs(1), parts.join_all()).await.is_err() {
            tracing::warn!("clients did not drain in time");
        }
    }
    // A scraper may keep its connection open. The node does not wait for it.
    _ = tokio::time::timeout(Duration::from_millis(500), admin).await;
    tracing::info!("stopped");
    failed.map_or(Ok(()), Err)
}

/// Returns why a part has ended, if it failed.
fn failure(ended: Result<Result<(), BoxError>, JoinError>) -> Option<BoxError> {
    match ended {
        Ok(ended) => ended.err(),
        Err(panic) => Some(panic.into()),
    }
}

/// Prints the one line on standard output, for scripts that wait until the node serves.
fn announce(serves: &[String], admin: std::net::SocketAddr) -> std::io::Result<()> {
    let mut out = std::io::stdout().lock();
    writeln!(out, "ready: {}, admin http://{admin}/", serves.join(", "))?;
    out.flush()
}
