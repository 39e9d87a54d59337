//! One run of one arm.

use std::error::Error;
use std::io;
use std::time::{Duration, Instant};

use cluster_tests::RackError;
use cluster_tests::bench::cpu_time;
use cluster_tests::load::{Closed, Order, Target, Transport};
use cluster_tests::loopback::Service;

use crate::Plan;
use crate::arms::Arm;
use crate::cores::Cores;
use crate::ground::{Servers, Subject};
use crate::point::Point;
use crate::versus::{Contender, Versus};

/// What was measured in one run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sample {
    /// Replies each second.
    pub(crate) rate: f64,
    pub(crate) p50_us: f64,
    pub(crate) p99_us: f64,
    pub(crate) p999_us: f64,
    /// The share of keys that no server was asked for.
    pub(crate) hit_share: f64,
    /// Of the middle box, if there is one.
    pub(crate) middle_box: Option<BoxSample>,
}

/// What a middle box took.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BoxSample {
    /// Replies for each second of processor time.
    pub(crate) per_cpu_second: f64,
    /// The share of its core that it used: near 1, it is what bounds the rate.
    pub(crate) core_share: f64,
}

/// Loads the arm. Requests without a reply, and replies that are not right, are errors.
pub(crate) fn measure(
    point: Point,
    order: &Order,
    subject: &Subject<'_>,
    plan: &Plan,
) -> Result<Sample, Box<dyn Error>> {
    let mut load = open(point, order, &subject.target(point.connections))?;
    let cpu_time = || subject.middle_box.and_then(|service| cpu_time::of(service.process_id()));
    load.run(plan.warm_up)?;
    // CPU time and the servers' gets are counted between two moments without a request under way, so that they belong to the counted replies.
    load.drain()?;
    let gets_before = gets(subject.servers)?;
    let cpu_before = cpu_time();
    let began = Instant::now();
    // The rate and the latency are measured once the pipelines are full again.
    let early_replies = load.run(plan.warm_up / 2)?.replies;
    let measured = load.run(plan.measure)?;
    let replies = early_replies + measured.replies + load.drain()?;
    let elapsed = began.elapsed();
    let cpu_after = cpu_time();
    let gets_after = gets(subject.servers)?;
    let without_reply = load.finish()?;
    if measured.replies == 0 || without_reply > 0 {
        return Err(format!("{} replies, {without_reply} requests without one", measured.replies).into());
    }
    let keys = replies as f64 * point.keys_per_get as f64;
    let cpu = cpu_before.zip(cpu_after).map(|(before, after)| after.saturating_sub(before));
    let box_sample = |cpu: Duration| BoxSample {
        per_cpu_second: replies as f64 / cpu.as_secs_f64(),
        core_share: cpu.as_secs_f64() / elapsed.as_secs_f64(),
    };
    Ok(Sample {
        rate: measured.rate(),
        p50_us: measured.latency_us(0.5),
        p99_us: measured.latency_us(0.99),
        p999_us: measured.latency_us(0.999),
        hit_share: (1.0 - (gets_after - gets_before) as f64 / keys).max(0.0),
        middle_box: cpu.filter(|cpu| !cpu.is_zero()).map(box_sample),
    })
}

/// Compares the node's arms with an older binary, at each point.
pub(crate) fn compare(versus: &mut Versus<'_>, cores: &Cores) -> Result<(), Box<dyn Error>> {
    let plan = versus.plan;
    let mut workloads = Vec::new();
    for &point in &plan.points {
        for &arm in plan.arms.iter().filter(|arm| matches!(arm, Arm::Miss | Arm::Shared | Arm::Hit)) {
            let name = format!("proxy: {point}: {arm}");
            if versus.chooses(&name) {
                workloads.push((name, point, arm));
            }
        }
    }
    let servers = Servers::start(&Vec::from_iter(workloads.iter().map(|(_, point, _)| *point)), cores)?;
    for (name, point, arm) in workloads {
        let order = point.order(arm.has_hot_keys(), 0);
        versus.compare(&name, plan.warm_up, |binary| {
            let node = cores.start_middle_box(|| servers.start_middle_box(arm, binary))??.ok_or("no node")?;
            let target = Target {
                transport: Transport::Tcp,
                addresses: vec![node.address()],
                sockets: point.connections,
            };
            let load = open(point, &order, &target)?;
            Ok(Contender::with_closed_loop(vec![node.process_id()], node, load))
        });
    }
    Ok(())
}

fn open<'a>(point: Point, order: &'a Order, target: &Target) -> io::Result<Closed<'a>> {
    let mut load = Closed::open(target, order, point.outstanding())?;
    if let Some(gets) = point.gets_per_connection {
        load.reconnect_after(gets);
    }
    Ok(load)
}

/// Keys that the servers have been asked for so far.
fn gets(servers: &[Service]) -> Result<u64, RackError> {
    servers.iter().map(|server| Ok(server.stat("cmd_get")?.unwrap_or(0))).sum()
}
