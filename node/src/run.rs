//! Makes the parts that the configuration asks for, runs them, and drains them when the node is told to stop or is upgraded.

mod running;

use std::collections::BTreeSet;
use std::io::Write as _;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::FutureExt as _;
use futures_util::future::Fuse;
use nix::sys::signal::{SIGTERM, kill};
use nix::sys::stat::{Mode, umask};
use nix::unistd::Pid;
use node_budget::Budget;
use node_part::barrier::Barrier;
use node_part::config::{ByteSize, File, Problem};
use node_part::kind::{Shared, Wiring};
use node_part::node::Node;
use node_part::terminal::Escaped;
use node_part::watchdog::{self, Heartbeat, Scope};
use node_part::{BoxError, GRACE, listen, systemd, tls};
use tokio::runtime::Builder;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::sync::watch;
use tokio::task::{JoinSet, spawn_blocking};

use crate::cli::RunOptions;
use crate::config::{self, Config};
use crate::mirror::Mirrors;
use crate::reload::{self, Reloader};
use crate::starter::{Opened, Starter};
use crate::status::Registry;
use crate::status::fleet::gather::{self, Gatherer};
use crate::telemetry::Telemetry;
use crate::upgrade::predecessor::{self, Predecessor};
use crate::upgrade::{Prepared, Stage, Upgrader};
use crate::{admin, capabilities, memory, sharing, upkeep};
pub(crate) use running::Running;

/// Runs a node until it is told to stop.
///
/// # Errors
/// If the node cannot start, or an upgrade leaves no process that serves. The message says what to do.
pub fn run(options: &RunOptions, telemetry: Telemetry, version: &'static str) -> Result<(), BoxError> {
    // Only the node's user may read what the node and its libraries store.
    umask(Mode::S_IRWXG | Mode::S_IRWXO);
    match options.take_over {
        None => run_after(None, options, telemetry, version),
        Some(Stage::Detach) => Ok(predecessor::detach()?),
        Some(Stage::Serve) => {
            let old = Predecessor::meet()?;
            run_after(Some(&old), options, telemetry, version).inspect_err(|error| old.report_failure(error))
        }
    }
}

fn run_after(
    predecessor: Option<&Predecessor>,
    options: &RunOptions,
    mut telemetry: Telemetry,
    version: &'static str,
) -> Result<(), BoxError> {
    let started = Instant::now();
    systemd::inherit();
    listen::raise_open_files();
    tls::install_provider();
    memory::detect_limit(true)?;
    let mirrors = Mirrors::new(options)?;
    let (file, problems) = configure(options, mirrors.as_ref(), predecessor.and_then(Predecessor::rollback))?;
    let switch = fabric_switch::Config::read(&file.document());
    if let Some(switch) = &switch {
        fabric_switch::cores::reserve(&switch.cores);
    }
    let threads = node_budget::threads::count()?;
    predecessor.iter().try_for_each(|old| old.check(&file, &problems))?;
    capabilities::drop_unneeded(&file.document());
    let config = Config::read(&file.document());
    let tracer = telemetry.configure(&config.telemetry, &config.node.name, version)?;

    let footprint = memory::footprint(&file.document());
    if node_budget::limit::get().is_some() || file.document().has("content") {
        tracing::info!("memory: {}", memory::describe(footprint));
    }
    let budget = Budget::new(footprint.buffers);
    let registry = Registry::new(
        config.node.name.clone(),
        version,
        started,
        budget.clone(),
        telemetry.trace_problem.clone(),
    );
    let (running, (sender, opened)) = (Running::default(), unbounded_channel());
    // At an upgrade, the old process has followed the shared configuration until now.
    let may_be_behind = options.config.is_some() && predecessor.is_none();
    let shared_lists =
        if may_be_behind { sharing::state::load(&file).shared_lists(&file) } else { BTreeSet::new() };
    let mut wiring = Wiring {
        node: config.node.clone(),
        budget,
        cache_growth: memory::cache_growth(&file.document()),
        sampling: telemetry.sampling,
        tracer,
        traced_keys: config.telemetry.keys,
        barrier: Barrier::new(shared_lists),
        draining: running.draining(),
        is_default: options.config.is_none(),
        shared: Shared::default(),
        handover: predecessor.map(|old| old.handover(version)),
    };
    if let Some(interface) = predecessor.and_then(Predecessor::interface) {
        fabric_switch::kind::succeed(&mut wiring, interface);
    }
    let (gatherer, calls) = Gatherer::prepare(&mut wiring);
    let starter = Starter::prepare(&file, wiring, sender)?;
    let reloader =
        Arc::new(Reloader::new(options.config.clone(), file, problems, starter, registry, telemetry.log()));

    let runtime = Builder::new_multi_thread().worker_threads(threads).enable_all().build()?;
    runtime.spawn(Heartbeat::new("main runtime").beat_forever());
    watchdog::start(if switch.is_some() { Scope::Vital } else { Scope::All })?;
    runtime.spawn(gather::serve(calls, Arc::clone(&reloader)));
    let explain = |serves: &[String]| {
        mirrors
            .iter()
            .for_each(|mirrors| mirrors.explain(serves, ByteSize(footprint.caches), telemetry.format))
    };
    let served = runtime.block_on(serve(&reloader, config, predecessor, gatherer, running, opened, explain));
    runtime.shutdown_timeout(Duration::from_millis(100));
    served
}

/// Reads the configuration, with the options of the command line in place of its keys. Only mistakes in its text are errors here. A part
/// waits for what it misses on the machine. `given` replaces the files.
fn configure(
    options: &RunOptions,
    mirrors: Option<&Mirrors>,
    given: Option<File>,
) -> Result<(File, Vec<Problem>), BoxError> {
    let mut file = match (&options.config, mirrors) {
        (Some(path), _) => given.map_or_else(|| File::open(path), Ok)?,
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
    if options.config.is_some() {
        file = sharing::state::load(&file).merge(&file, None).file;
    }
    let problems = config::check(&file);
    if config::has_errors(&config::check_text(&file)) {
        let problems: Vec<String> = problems.iter().map(ToString::to_string).collect();
        return Err(format!("the configuration has errors\n{}", problems.join("\n")).into());
    }
    problems.iter().for_each(|problem| tracing::warn!("{problem:#}"));
    Node::read(&file.document()).create_id()?;
    Ok((file, problems))
}

/// The reason why a process stops serving.
enum End {
    Signal,
    /// This process has taken the node over, and serves worse than the old one did.
    Regression(BoxError),
    Upgrade(Box<Prepared>),
}

/// SIGTERM and SIGINT.
struct StopSignals([Signal; 2]);

impl StopSignals {
    async fn recv(&mut self) {
        let [terminate, interrupt] = &mut self.0;
        tokio::select! {
            _ = terminate.recv() => {}
            _ = interrupt.recv() => {}
        }
    }
}

/// Runs the parts and the admin server until a stop signal or an upgrade. Calls `explain` with the list of services just
/// before the `ready:` line is printed.
async fn serve(
    reloader: &Arc<Reloader>,
    config: Config,
    predecessor: Option<&Predecessor>,
    gatherer: Arc<Gatherer>,
    mut running: Running,
    mut opened: UnboundedReceiver<Opened>,
    explain: impl FnOnce(&[String]),
) -> Result<(), BoxError> {
    let (upgrader, mut upgrades) = Upgrader::new(Arc::clone(reloader), predecessor);
    let admin = admin::Listener::open(config.admin)?;
    open_parts(reloader, predecessor, &mut running).await?;
    let mut stop = StopSignals([signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?]);
    let mut hangup = signal(SignalKind::hangup())?;
    let mut upkeep = upkeep::Upkeep::begin(Arc::clone(reloader));
    while let Ok((name, part)) = opened.try_recv() {
        upkeep.watch(name, &part);
        running.spawn(name, part);
    }
    let socket = reload::socket::Socket::open()
        .inspect_err(|error| tracing::warn!(%error, "there is no socket for `systemctl reload`"));
    // After an upgrade, the reader of the first process's line may have closed the pipe.
    if let Err(error) = announce(&reloader.registry, &admin.url()?, explain)
        && predecessor.is_none()
    {
        tracing::warn!(%error, "cannot write the `ready:` line to standard output");
    }
    let mut probation = match predecessor {
        Some(old) => old.begin_probation(&upgrader).await.fuse(),
        None => {
            listen::handover::close_unused();
            systemd::ready();
            Fuse::terminated()
        }
    };
    let mut servers = JoinSet::new();
    if let Ok(Some(socket)) = socket {
        servers.spawn(socket.serve(Arc::clone(reloader), Arc::clone(&upgrader), running.draining()));
    }
    let (close_admin, closing) = watch::channel(false);
    servers.spawn(admin.serve(Arc::clone(reloader), upgrader, gatherer, running.draining(), closing));

    let mut housekeeping = tokio::time::interval(Duration::from_secs(1));
    let end = loop {
        tokio::select! {
            _ = housekeeping.tick() => { systemd::release_closed(); }
            () = stop.recv() => break End::Signal,
            _ = hangup.recv() => Arc::clone(reloader).log_reload().await,
            Some((name, part)) = opened.recv() => {
                upkeep.watch(name, &part);
                running.spawn(name, part);
            }
            Some(prepared) = upgrades.recv() => break End::Upgrade(prepared.into()),
            Err(error) = &mut probation => break End::Regression(error),
            Some((name, error)) = running.failure() => reloader.registry.set_ended(name, &error),
        }
    };
    drop((upkeep, upgrades));
    if matches!(end, End::Upgrade(_) | End::Regression(_)) {
        // Health checks wait for the next process.
        close_admin.send_replace(true);
    }
    let drained = drain(end, running, &reloader.registry, &config.node, stop).await;
    close_admin.send_replace(true);
    // A scraper may keep its connection open. The node does not wait for it.
    _ = tokio::time::timeout(Duration::from_millis(500), servers.join_all()).await;
    tracing::info!("stopped");
    drained
}

async fn open_parts(
    reloader: &Arc<Reloader>,
    predecessor: Option<&Predecessor>,
    running: &mut Running,
) -> Result<(), BoxError> {
    let (starting, registry) = (Arc::clone(reloader), &reloader.registry);
    let started = spawn_blocking(move || starting.start()).await?;
    let started = started.and_then(|()| predecessor.map_or(Ok(()), |old| old.check_parts(registry)));
    if started.is_err() {
        // These parts have threads that must be stopped in order.
        for (name, part) in registry.named_parts() {
            if part.outlives_others() {
                running.spawn(name, part);
            }
        }
        running.stop(Duration::ZERO).await;
    }
    started
}

/// Finishes the requests in flight. At an upgrade, the new process gets the node first.
async fn drain(
    end: End,
    running: Running,
    registry: &Registry,
    node: &Node,
    mut stop: StopSignals,
) -> Result<(), BoxError> {
    let outcome = match end {
        End::Signal => {
            tracing::info!("told to stop: finishing requests in flight");
            Ok(())
        }
        End::Regression(error) => {
            tracing::error!(%error, "this process hands the node back: finishing requests in flight");
            Err(error)
        }
        End::Upgrade(prepared) => match prepared.complete(&running).await {
            // A signal during the handover was meant for the node, and not only for this process.
            Ok(new) if stop.recv().now_or_never().is_some() => {
                kill(Pid::from_raw(new.pid.cast_signed()), SIGTERM).map_err(Into::into)
            }
            Ok(new) => {
                tracing::info!(pid = new.pid, "the new process serves: finishing requests in flight");
                tokio::select! {
                    () = running.stop(node.upgrade_drain) => return Ok(()),
                    () = stop.recv() => Ok(()),
                }
            }
            Err(error) => Err(error),
        },
    };
    let mut time = node.drain;
    if outcome.is_err() {
        systemd::release_all();
        // The rack has no node until this process has ended.
        time = time.min(GRACE);
    }
    systemd::notify("STOPPING=1");
    let began = Instant::now();
    // Downloads take the longest. Clients of the other parts would wait for them at the sockets that systemd keeps.
    if let Some(content) = registry.part("content") {
        running.stop_first(&content, time).await;
    }
    running.stop(time.saturating_sub(began.elapsed())).await;
    outcome
}

/// Prints the one line on standard output, for scripts that wait until the node serves.
fn announce(registry: &Registry, admin: &str, explain: impl FnOnce(&[String])) -> std::io::Result<()> {
    let serves: Vec<String> = registry.parts().iter().flat_map(|part| part.serves()).collect();
    explain(&serves);
    let mut out = std::io::stdout().lock();
    writeln!(out, "ready: {}, admin {admin}", Escaped(serves.join(", ")))?;
    out.flush()
}
