//! Makes the parts that the configuration asks for, runs them, and drains them when the node is told to stop.

use std::io::Write as _;
use std::sync::Arc;
use std::time::{Duration, Instant};

use memcached_part::config::default_threads;
use node_budget::Budget;
use node_part::config::{File, Problem};
use node_part::kind::{Shared, Wiring};
use node_part::terminal::Escaped;
use node_part::{BoxError, GRACE, Part, listen, systemd, tls, watchdog};
use tokio::runtime::Builder;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::sync::watch;
use tokio::task::{JoinError, JoinSet, spawn_blocking};

use crate::cli::RunOptions;
use crate::config::{self, Config};
use crate::mirror::Mirrors;
use crate::reload::{self, Reloader};
use crate::starter::{Opened, Starter};
use crate::status::Registry;
use crate::status::fleet::gather::Gatherer;
use crate::telemetry::Telemetry;
use crate::{admin, capabilities, memory, upkeep};

/// Runs a node until it is told to stop.
///
/// # Errors
/// If the node cannot start, or a part ends by itself. The message says what to do.
pub fn run(options: &RunOptions, mut telemetry: Telemetry, version: &'static str) -> Result<(), BoxError> {
    let started = Instant::now();
    systemd::inherit();
    listen::raise_open_files();
    tls::install_provider();
    let mirrors = Mirrors::new(options)?;
    let (file, problems) = configure(options, mirrors.as_ref())?;
    capabilities::drop_unneeded(&file.document());
    let config = Config::read(&file.document());
    let tracer = telemetry.configure(&config.telemetry, &config.node.name, version)?;

    let budget = Budget::new(memory::footprint(&file.document()).buffers);
    let registry = Registry::new(config.node.name.clone(), version, started, budget.clone());
    let (running, (sender, opened)) = (Running::default(), unbounded_channel());
    let mut wiring = Wiring {
        node: config.node,
        budget,
        sampling: config.telemetry.sampling(),
        tracer,
        traced_keys: config.telemetry.keys,
        draining: running.first.drain.subscribe(),
        is_default: options.config.is_none(),
        shared: Shared::default(),
    };
    let (gatherer, calls) = Gatherer::prepare(&mut wiring);
    let starter = Starter::prepare(&file, wiring, sender)?;
    let reloader =
        Arc::new(Reloader::new(options.config.clone(), file, problems, starter, registry, telemetry.log()));

    let runtime = Builder::new_multi_thread().worker_threads(default_threads()).enable_all().build()?;
    runtime.spawn(watchdog::watch_runtime("main runtime"));
    watchdog::start()?;
    runtime.spawn(calls.serve(Arc::clone(&reloader)));
    let explain =
        |serves: &[String]| mirrors.iter().for_each(|mirrors| mirrors.explain(serves, telemetry.format));
    let served = runtime.block_on(serve(&reloader, config.admin, gatherer, running, opened, explain));
    runtime.shutdown_timeout(Duration::from_millis(100));
    served
}

/// Reads the configuration, with the options of the command line in place of its keys. Only mistakes in its text are errors here. A part
/// waits for what it misses on the machine.
fn configure(options: &RunOptions, mirrors: Option<&Mirrors>) -> Result<(File, Vec<Problem>), BoxError> {
    let mut file = match (&options.config, mirrors) {
        (Some(path), _) => File::open(path)?,
        (None, Some(mirrors)) => mirrors.file()?,
        (None, None) => config::default_file(options.serve.as_deref())?,
    };
    let data = options.data.as_ref().map(std::path::absolute).transpose()?;
    for (section, key, value) in [
        ("embedded", "listen", options.listen.map(|listen| listen.to_string())),
        ("embedded", "memory", options.memory.map(|memory| memory.to_string())),
        ("admin", "listen", options.admin.map(|listen| listen.to_string())),
        ("node", "data", data.map(|data| data.display().to_string())),
    ] {
        // A mirror has no memcached, and takes these options for its cache.
        if section != "embedded" || mirrors.is_none() {
            file.options.extend(value.map(|value| (section, key, value)));
        }
    }
    let problems = config::check(&file);
    if config::has_errors(&config::check_text(&file)) {
        let problems: Vec<String> = problems.iter().map(ToString::to_string).collect();
        return Err(format!("the configuration has errors\n{}", problems.join("\n")).into());
    }
    problems.iter().for_each(|problem| tracing::warn!("{problem:#}"));
    Ok((file, problems))
}

/// Runs the parts and the admin server until a signal comes or a part ends. `explain` gets the words of the `ready:` line first.
async fn serve(
    reloader: &Arc<Reloader>,
    admin: config::Admin,
    gatherer: Arc<Gatherer>,
    mut running: Running,
    mut opened: UnboundedReceiver<Opened>,
    explain: impl FnOnce(&[String]),
) -> Result<(), BoxError> {
    let admin = admin::Listener::open(admin)?;
    let starting = Arc::clone(reloader);
    if let Err(error) = spawn_blocking(move || starting.start()).await? {
        // These parts have threads that must be stopped in order.
        reloader
            .registry
            .parts()
            .into_iter()
            .filter(|part| part.outlives_others())
            .for_each(|part| running.spawn(part));
        running.stop().await;
        return Err(error);
    }
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut hangup = signal(SignalKind::hangup())?;
    let mut upkeep = upkeep::Upkeep::begin(Arc::clone(reloader));
    while let Ok((name, part)) = opened.try_recv() {
        upkeep.watch(name, &part);
        running.spawn(part);
    }
    if let Err(error) = reload::socket::serve(Arc::clone(reloader)) {
        tracing::warn!(%error, "there is no socket for `systemctl reload`");
    }
    announce(&reloader.registry, &admin.url()?, explain)?;
    systemd::ready();
    let admin = tokio::spawn(admin.serve(Arc::clone(reloader), gatherer, running.first.drain.subscribe()));

    let mut housekeeping = tokio::time::interval(Duration::from_secs(1));
    let failed = loop {
        tokio::select! {
            _ = housekeeping.tick() => { systemd::release_closed(); }
            _ = terminate.recv() => break None,
            _ = interrupt.recv() => break None,
            _ = hangup.recv() => Arc::clone(reloader).log_reload().await,
            Some((name, part)) = opened.recv() => {
                upkeep.watch(name, &part);
                running.spawn(part);
            }
            Some(ended) = running.first.tasks.join_next() => if let Some(error) = failure(ended) { break Some(error) },
            Some(ended) = running.last.tasks.join_next() => if let Some(error) = failure(ended) { break Some(error) },
        }
    };
    drop(upkeep);
    match &failed {
        None => tracing::info!("told to stop: requests in flight are finished"),
        Some(error) => {
            tracing::error!(%error, "a part of the node has ended: requests in flight are finished");
            systemd::release_all();
        }
    }
    systemd::notify("STOPPING=1");
    running.stop().await;
    // A scraper may keep its connection open. The node does not wait for it.
    _ = tokio::time::timeout(Duration::from_millis(500), admin).await;
    tracing::info!("stopped");
    failed.map_or(Ok(()), Err)
}

/// The parts that run.
#[derive(Default)]
struct Running {
    first: Group,
    /// The parts that others need until they have stopped.
    last: Group,
    grace: Duration,
}

/// Parts that are told to stop together.
#[derive(Default)]
struct Group {
    drain: watch::Sender<bool>,
    tasks: JoinSet<Result<(), BoxError>>,
}

impl Running {
    fn spawn(&mut self, part: Arc<dyn Part>) {
        self.grace = self.grace.max(part.grace());
        let group = if part.outlives_others() { &mut self.last } else { &mut self.first };
        group.tasks.spawn(part.run(group.drain.subscribe()));
    }

    async fn stop(self) {
        for Group { drain, tasks } in [self.first, self.last] {
            drain.send_replace(true);
            if tokio::time::timeout(self.grace.max(GRACE) + Duration::from_secs(1), tasks.join_all())
                .await
                .is_err()
            {
                tracing::warn!("clients did not drain in time");
            }
        }
    }
}

/// Returns why a part has ended, if it failed.
fn failure(ended: Result<Result<(), BoxError>, JoinError>) -> Option<BoxError> {
    match ended {
        Ok(ended) => ended.err(),
        Err(panic) => Some(panic.into()),
    }
}

/// Prints the one line on standard output, for scripts that wait until the node serves.
fn announce(registry: &Registry, admin: &str, explain: impl FnOnce(&[String])) -> std::io::Result<()> {
    let serves: Vec<String> = registry.parts().iter().flat_map(|part| part.serves()).collect();
    explain(&serves);
    let mut out = std::io::stdout().lock();
    writeln!(out, "ready: {}, admin {admin}", Escaped(serves.join(", ")))?;
    out.flush()
}
