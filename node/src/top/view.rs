//! The view: one screen, from the whole to the parts.

use std::time::Duration;

use memcached_part::status::{EmbeddedStatus, HotKey, LeadStatus, PoolStatus, RouteStatus};
use node_part::config::ByteSize;
use ratatui::Frame;
use ratatui::layout::{Constraint, Layout};
use ratatui::style::{Color, Style, Stylize};
use ratatui::text::Line;
use ratatui::widgets::{Block, Paragraph, Sparkline};

use super::Status;
use super::latency::Latency;
use super::rates::Rates;
use super::scroll::Scroll;
use crate::status::fleet::text::wait;

/// Draws the part of the view that `scroll` shows. `wrong` says why the status is not new.
pub(super) fn draw(
    frame: &mut Frame<'_>,
    status: &Status,
    rates: &Rates,
    wrong: Option<&str>,
    history: &[u64],
    scroll: &mut Scroll,
) {
    let [head, graph, body, foot] = Layout::vertical([
        Constraint::Length(1),
        Constraint::Length(7),
        Constraint::Min(3),
        Constraint::Length(1),
    ])
    .areas(frame.area());
    frame.render_widget(Line::from(headline(status)).bold(), head);

    let title = match wrong {
        Some(_) => " no answer; the figures below are old ".to_owned(),
        None => format!(" {} requests/s ", count(rates.requests)),
    };
    let newest = &history[history.len().saturating_sub(usize::from(graph.width.saturating_sub(2)))..];
    let graph_widget = Sparkline::default().data(newest).style(Style::new().fg(Color::Cyan));
    frame.render_widget(graph_widget.block(Block::bordered().title(title)), graph);

    // The first two lines are the head and the title of the graph.
    let mut lines: Vec<Line<'_>> = lines(status, rates).into_iter().skip(2).map(paint).collect();
    let shown = scroll.fit(lines.len(), usize::from(body.height.saturating_sub(2)));
    let keys = match shown.len() == lines.len() {
        true => "q quits".to_owned(),
        false => format!(
            "q quits, ↑ ↓ PgUp PgDn Home End scroll: lines {} to {} of {}",
            shown.start + 1,
            shown.end,
            lines.len()
        ),
    };
    frame
        .render_widget(Paragraph::new(lines.drain(shown).collect::<Vec<_>>()).block(Block::bordered()), body);
    let foot_line = match wrong {
        Some(wrong) => Line::from(wrong.to_owned()).fg(Color::Red),
        None => Line::from(keys).dim(),
    };
    frame.render_widget(foot_line, foot);
}

fn paint(line: String) -> Line<'static> {
    if line.contains("DOWN") || line.contains("WAITS") {
        return Line::from(line).fg(Color::Red);
    }
    if line.starts_with(' ') { Line::from(line) } else { Line::from(line).bold() }
}

/// Everything as lines of text.
pub(super) fn lines(status: &Status, rates: &Rates) -> Vec<String> {
    let mut lines = vec![headline(status), format!("{} requests/s", count(rates.requests))];
    for (service, rate) in &rates.services {
        let hit_ratio = percent(rates.service_hit_ratio.get(service).copied());
        let failures = count(rates.failures.get(service).copied().unwrap_or(0.0));
        let wait = wait(
            rates.wait_seconds.get(service).and_then(|seconds| Duration::try_from_secs_f64(*seconds).ok()),
        );
        lines.push(format!(
            "  {service:<20} {:>9}/s, hit ratio {hit_ratio}, {failures} failed/s, wait {wait}",
            count(*rate)
        ));
    }
    lines.extend(super::parts::lines(status, &rates.traffic));
    if let Some(embedded) = &status.embedded {
        lines.extend(embedded_lines(embedded, rates));
    }
    for route in &status.routes {
        lines.extend(route_lines(route));
    }
    for pool in &status.pools {
        lines.extend(pool_lines(pool, rates));
    }
    if !status.ports.is_empty() {
        lines.push(format!("ports ({} stations)", status.stations));
    }
    for port in &status.ports {
        let of = |map: &std::collections::BTreeMap<String, f64>| {
            count(map.get(&port.name).copied().unwrap_or(0.0))
        };
        let link = if port.link { "up  " } else { "DOWN" };
        let (received, sent) = (of(&rates.received), of(&rates.transmitted));
        lines.push(format!(
            "  {:<12} {link} {received:>9} in/s {sent:>9} out/s  {} drops  {}",
            port.name, port.drops, port.device
        ));
    }
    if !status.workers.is_empty() {
        lines.push("workers".to_owned());
    }
    for worker in &status.workers {
        let drops: u64 = worker.drops.values().sum();
        lines.push(format!(
            "  worker {:<3} core {:<3} {:>5.1} % busy  {} drops",
            worker.id, worker.core, worker.busy_percent, drops
        ));
    }
    lines
}

fn headline(status: &Status) -> String {
    let uptime = status.node.uptime_seconds as u64;
    let (hours, minutes, seconds) = (uptime / 3600, uptime / 60 % 60, uptime % 60);
    format!("{}  smartswitch {}  up {hours}:{minutes:02}:{seconds:02}", status.node.name, status.node.version)
}

fn embedded_lines(embedded: &EmbeddedStatus, rates: &Rates) -> Vec<String> {
    let (used, limit) = (embedded.bytes, ByteSize(embedded.limit_bytes));
    let mut lines = vec![
        format!("embedded memcached {}", embedded.listen),
        format!(
            "  {} items, {:.1} MiB of {limit}, {} evictions, {} connections, hit ratio {}",
            embedded.curr_items,
            used as f64 / f64::from(1 << 20),
            embedded.evictions,
            embedded.connections,
            percent(rates.embedded_hit_ratio),
        ),
    ];
    if let Some(disk) = &embedded.disk {
        let (limit, lost) = (ByteSize(disk.limit_bytes), disk.not_kept + disk.lost);
        let (items, read) = (disk.items, disk.read);
        lines.push(format!("  {items} items on disk, up to {limit}; {read} read from there, {lost} lost"));
    }
    let busy = rates.commands.iter().filter(|(_, rate)| **rate > 0.0);
    lines.extend(busy.map(|(name, rate)| format!("  {name:<12} {:>9}/s", count(*rate))));
    lines
}

fn route_lines(route: &RouteStatus) -> Vec<String> {
    let headline = format!("route {} {}  {} connections", route.name, route.listen, route.connections);
    let lead = |lead: &LeadStatus| {
        let prefix = if lead.prefix.is_empty() { "(other keys)" } else { &lead.prefix };
        let failover = lead.failover.iter().map(|pool| format!(", else {pool}")).collect::<String>();
        let replicas = lead.replicas.iter().map(|pool| format!(" + {pool}")).collect::<String>();
        let decides = lead.deciding_order.first().map(|pool| format!(", {pool} decides")).unwrap_or_default();
        let warm = lead.warm_from.iter().map(|pool| format!(", filled from {pool}")).collect::<String>();
        let share = 100.0 * lead.shadow_share;
        let shadow = lead.shadow.iter().map(|pool| format!(", {share} % to {pool}, too")).collect::<String>();
        format!("  {prefix:<24} {}{replicas}{decides}{failover}{warm}{shadow}", lead.pool)
    };
    std::iter::once(headline).chain(route.leads.iter().map(lead)).collect()
}

fn pool_lines(pool: &PoolStatus, rates: &Rates) -> Vec<String> {
    let mut lines = vec![
        format!("pool {} {}", pool.name, pool.vip),
        format!(
            "  answered here {}, cache {} values, {:.1} of {:.1} MiB",
            percent(rates.pool_hit_ratio.get(&pool.name).copied()),
            pool.cache.entries,
            pool.cache.bytes as f64 / f64::from(1 << 20),
            pool.cache.capacity as f64 / f64::from(1 << 20),
        ),
    ];
    if let Some(list) = &pool.list {
        let problem =
            list.problem.iter().map(|problem| format!("  NO NEW LIST: {problem}")).collect::<String>();
        lines.push(format!("  servers from {}{problem}", list.source));
    }
    if !pool.latency.ends_us.is_empty() {
        lines.push(format!("  servers answer in {}", quantiles(rates.latency.get(&pool.name))));
    }
    for server in &pool.servers {
        let name = format!("{}/{}", pool.name, server.name);
        let rate = rates.servers.get(&name).copied().unwrap_or(0.0);
        let latency = rates.server_latency.get(&name);
        let latency = latency.map(|latency| format!("  {}", quantiles(Some(latency)))).unwrap_or_default();
        let state = if server.alive { "up  " } else { "DOWN" };
        let why = server.down.iter().map(|why| format!("  {why}")).collect::<String>();
        let ejected = if server.ejected { ", ejected" } else { "" };
        let mac = &server.mac;
        lines.push(format!(
            "  {:<20} {state} {:>9}/s  {mac}{latency}{why}{ejected}",
            server.name,
            count(rate)
        ));
    }
    lines.extend(pool.hot_keys.iter().take(5).map(hot_key_line));
    lines
}

fn hot_key_line(hot: &HotKey) -> String {
    let share = percent(Some(hot.server_share));
    format!("  hot {:>9} reads/s, {share:>7} to the server  {}", count(hot.reads_per_second), hot.key)
}

/// Returns the median and the 99th percentile as text.
fn quantiles(latency: Option<&Latency>) -> String {
    let [p50, p99] = [latency.map(|latency| latency.p50_us), latency.map(|latency| latency.p99_us)]
        .map(|us| us.map_or("-".to_owned(), time));
    format!("{p50} (p50), {p99} (p99)")
}

fn percent(ratio: Option<f64>) -> String {
    match ratio {
        None => "-".to_owned(),
        Some(ratio) => format!("{:.1} %", ratio * 100.0),
    }
}

/// Formats a time in microseconds.
fn time(us: f64) -> String {
    wait(Duration::try_from_secs_f64(us / 1e6).ok())
}

fn count(rate: f64) -> String {
    match rate {
        ..9_999.5 => format!("{rate:.0}"),
        ..9_999_500.0 => format!("{:.1}k", rate / 1e3),
        _ => format!("{:.1}M", rate / 1e6),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crossterm::event::KeyCode;
    use fabric_switch::status::PortStatus;
    use memcached_part::status::{LatencyStatus, ServerStatus};
    use node_part::report::{Traffic, Upstream};

    fn busy() -> Status {
        let down = Some("connection refused".to_owned());
        let server = ServerStatus { name: "mc1".into(), down, ejected: true, ..ServerStatus::default() };
        let port = PortStatus { name: "sw1".into(), ..PortStatus::default() };
        let pool = PoolStatus {
            name: "web".into(),
            vip: "10.0.0.100:11211".into(),
            servers: vec![server],
            latency: LatencyStatus { ends_us: vec![100, 2000], requests: vec![99, 1, 0] },
            ..PoolStatus::default()
        };
        Status {
            ports: vec![port],
            pools: vec![pool],
            embedded: Some(EmbeddedStatus::default()),
            ..Status::default()
        }
    }

    #[test]
    fn what_is_wrong_is_shown_on_small_and_large_terminals() {
        for (width, height) in [(1, 1), (20, 8), (120, 40)] {
            let mut terminal =
                ratatui::Terminal::new(ratatui::backend::TestBackend::new(width, height)).unwrap();
            let rates = Rates::between(&Status::default(), &busy());
            let mut scroll = Scroll::default();
            terminal
                .draw(|frame| draw(frame, &busy(), &rates, Some("gone"), &[1, 2, 3], &mut scroll))
                .unwrap();
            if width == 120 {
                let text = terminal.backend().to_string();
                assert!(text.contains("connection refused, ejected") && text.contains("gone"), "{text}");
            }
        }
    }

    #[test]
    fn a_small_terminal_scrolls_to_the_end() {
        let mut terminal = ratatui::Terminal::new(ratatui::backend::TestBackend::new(100, 14)).unwrap();
        let (mut scroll, rates) = (Scroll::default(), Rates::default());
        let mut show = |scroll: &mut Scroll| {
            terminal.draw(|frame| draw(frame, &busy(), &rates, None, &[], scroll)).unwrap();
            terminal.backend().to_string()
        };
        let first = show(&mut scroll);
        assert!(first.contains("embedded memcached") && !first.contains("sw1"), "{first}");
        assert!(first.contains("PgDn") && first.contains("lines 1 to 3 of 8"), "{first}");
        scroll.press(KeyCode::End);
        let last = show(&mut scroll);
        assert!(last.contains("sw1") && last.contains("lines 6 to 8 of 8"), "{last}");
    }

    #[test]
    fn the_latency_of_a_pool_is_shown() {
        let after = Status {
            node: crate::status::NodeStatus { uptime_seconds: 1.0, ..Default::default() },
            ..busy()
        };
        let shown = |before: &Status| lines(&after, &Rates::between(before, &after)).join("\n");
        let text = shown(&Status::default());
        assert!(text.contains("servers answer in 51 µs (p50), 100 µs (p99)"), "{text}");
        let text = shown(&busy());
        assert!(text.contains("servers answer in - (p50), - (p99)"), "{text}");
        assert_eq!([time(999.0), time(1_234.0), time(51_200.0)], ["999 µs", "1.2 ms", "51 ms"]);
    }

    /// Returns a node whose files, pool and embedded server each have these counters.
    fn with_hits(uptime_seconds: f64, hits: u64, misses: u64) -> Status {
        let mut status = busy();
        status.node.uptime_seconds = uptime_seconds;
        let files = Traffic { served_bytes: hits + misses, origin_bytes: misses, ..Traffic::default() };
        status.traffic.insert("files".to_owned(), files);
        let traffic = Traffic { hits, lookups: hits + misses, ..Traffic::default() };
        status.upstreams = vec![Upstream { kind: "pool".into(), name: "web".into(), traffic, problem: None }];
        status.embedded = Some(EmbeddedStatus { hits, misses, ..EmbeddedStatus::default() });
        status
    }

    #[test]
    fn hit_ratios_are_of_the_last_interval() {
        let before = with_hits(10.0, 10, 1000);
        for (case, after, expected) in [
            ("only hits", with_hits(12.0, 50, 1000), "100.0 %"),
            ("some misses", with_hits(12.0, 40, 1010), "75.0 %"),
            ("idle", with_hits(12.0, 10, 1000), "-"),
            ("restarted", with_hits(1.0, 1, 3), "25.0 %"),
        ] {
            let text = lines(&after, &Rates::between(&before, &after)).join("\n");
            for label in ["/s, hit ratio", "connections, hit ratio", "answered here"] {
                assert!(text.contains(&format!("{label} {expected}")), "{case}: {text}");
            }
        }
    }

    #[test]
    fn a_hot_key_has_its_rate_and_the_share_that_reaches_the_server() {
        let hot = HotKey {
            key: "live:score".into(),
            hits: 0,
            reads_per_second: 299.6,
            server_share: 0.25,
            writes_per_second: 0.0,
        };
        assert_eq!(hot_key_line(&hot), "  hot       300 reads/s,  25.0 % to the server  live:score");
    }

    #[test]
    fn counts_are_short() {
        assert_eq!(
            [count(0.4), count(9_999.0), count(12_345.0), count(2e7)],
            ["0", "9999", "12.3k", "20.0M"]
        );
    }
}
