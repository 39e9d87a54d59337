//! `smartswitch top`: the live rates of a running node, from its status.

mod latency;
mod parts;
mod rates;
mod scroll;
mod view;

use std::collections::BTreeMap;
use std::error::Error;
use std::io::IsTerminal;
use std::thread;
use std::time::{Duration, Instant};

use crossterm::event::{self, Event, KeyCode, KeyEventKind, KeyModifiers};
use fabric_switch::status::{PortStatus, WorkerStatus};
use memcached_part::status::{EmbeddedStatus, PoolStatus, RouteStatus};
use node_part::admin::Admin;
use node_part::report::{Traffic, Upstream};
use node_part::terminal::{say, say_lines};
use serde::{Deserialize, Serialize};

use crate::cli::TopOptions;
use crate::status::{NodeStatus, PartStatus};
use rates::Rates;
use scroll::Scroll;

/// The node's state as the view needs it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct Status {
    node: NodeStatus,
    parts: Vec<PartStatus>,
    traffic: BTreeMap<String, Traffic>,
    upstreams: Vec<Upstream>,
    workers: Vec<WorkerStatus>,
    ports: Vec<PortStatus>,
    stations: u64,
    pools: Vec<PoolStatus>,
    routes: Vec<RouteStatus>,
    embedded: Option<EmbeddedStatus>,
    #[serde(flatten)]
    others: serde_json::Map<String, serde_json::Value>,
}

/// Shows the rates until `q` is pressed, or once.
///
/// # Errors
/// If the node cannot be asked, or the terminal cannot be drawn on.
pub fn top(options: &TopOptions) -> Result<(), Box<dyn Error>> {
    let node = options.admin.client();
    let interval = Duration::from_secs_f64(options.interval);
    let before = status(&node)?;
    if options.once {
        thread::sleep(interval);
        return print_once(options, &before, &status(&node)?);
    }
    if !std::io::stdout().is_terminal() {
        return Err("standard output is not a terminal; use `smartswitch top --once`".into());
    }
    let mut terminal = ratatui::try_init()?;
    let outcome = watch(&mut terminal, &node, before, interval);
    ratatui::restore();
    outcome
}

fn print_once(options: &TopOptions, before: &Status, after: &Status) -> Result<(), Box<dyn Error>> {
    let rates = Rates::between(before, after);
    if options.json {
        let json = serde_json::to_string_pretty(&serde_json::json!({ "rates": rates, "status": after }))?;
        say_lines(json);
    } else {
        view::lines(after, &rates).iter().for_each(|line| say(format_args!("{line}")));
    }
    Ok(())
}

fn watch(
    terminal: &mut ratatui::DefaultTerminal,
    node: &Admin,
    mut before: Status,
    interval: Duration,
) -> Result<(), Box<dyn Error>> {
    let mut shown = (before.clone(), Rates::default(), None);
    let (mut history, mut scroll) = (Vec::new(), Scroll::default());
    let mut next = Instant::now() + interval;
    let mut last_answer = Instant::now();
    loop {
        let (status, rates, wrong) = &shown;
        terminal.draw(|frame| view::draw(frame, status, rates, wrong.as_deref(), &history, &mut scroll))?;
        let left = next.saturating_duration_since(Instant::now());
        if !left.is_zero() && event::poll(left)? {
            match event::read()? {
                event if is_quit(&event) => return Ok(()),
                Event::Key(key) if key.kind != KeyEventKind::Release => scroll.press(key.code),
                _ => {}
            }
            continue;
        }
        // A node that restarts comes back: the last view stays, with what is wrong above it.
        match self::status(node) {
            Ok(status) => {
                let rates = Rates::between(&before, &status);
                history.push(rates.requests.round() as u64);
                shown = (status.clone(), rates, None);
                before = status;
                last_answer = Instant::now();
            }
            Err(error) => {
                history.push(0);
                shown.2 = Some(format!("no answer for {} s: {error}", last_answer.elapsed().as_secs()));
            }
        }
        next = Instant::now() + interval;
    }
}

fn status(node: &Admin) -> Result<Status, Box<dyn Error>> {
    node.get("/api/status", &[])
}

fn is_quit(event: &Event) -> bool {
    let Event::Key(key) = event else { return false };
    let interrupt = key.code == KeyCode::Char('c') && key.modifiers.contains(KeyModifiers::CONTROL);
    key.kind == KeyEventKind::Press && (interrupt || matches!(key.code, KeyCode::Char('q') | KeyCode::Esc))
}
