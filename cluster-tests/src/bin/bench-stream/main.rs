//! `bench-stream`: Kafka through nodes beside direct access to the broker, and datagram filters beside rsyslog.
//!
//! For Kafka, the broker is in one rack. Consumers are in another one, behind an uplink of 200 Mbit/s. They read through the node in their rack, or
//! straight from the broker. Producers are in the broker's rack. The clients are kcat, and all of it runs on this machine.
//! The part [`loads`] has hosts of its own, and Java's client.

mod datagrams;
mod filter;
mod loads;
mod report;

use std::error::Error;
use std::process::Stdio;
use std::time::{Duration, Instant};

use clap::{Parser, ValueEnum};
use cluster_tests::bench::cpu_time;
use cluster_tests::bench::progress::Progress;
use cluster_tests::bench::report::Output;
use cluster_tests::fleet::{Fleet, address};
use cluster_tests::kafka::{Broker, client_in, command, kcat, run};
use cluster_tests::rack::Process;

use report::{Report, Sample};

/// Consumers at once.
const MANY: usize = 10;
/// Records in a second, and for how many seconds, when their delay is measured.
const RATE: usize = 10_000;
const SECONDS: usize = 5;
/// How long a client may take.
const PATIENCE: Duration = Duration::from_secs(60);
/// Length of a record.
const RECORD: usize = 500;
/// Views by their name, and the predicates that show so many percent.
const VIEWS: [(&str, &str); 3] = [
    ("view of 1 %", "value.status >= 500"),
    ("view of 10 %", "value.status >= 400"),
    ("view of 100 %", "value.status >= 0"),
];

#[derive(Debug, Parser)]
#[command(about = "Measures Kafka through nodes, beside direct access, and datagram filters beside rsyslog")]
struct Arguments {
    #[command(flatten)]
    output: Output,
    /// Only this part; may be repeated.
    #[arg(long, value_enum)]
    only: Vec<Part>,
    /// In the part `loads`, only this load; may be repeated.
    #[arg(long, value_enum)]
    load: Vec<loads::Load>,
    /// Records of each topic in the part `kafka`.
    #[arg(long, default_value_t = 60_000)]
    records: usize,
    /// Rounds.
    #[arg(long, default_value_t = 3)]
    rounds: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Part {
    Datagrams,
    Kafka,
    Loads,
}

fn main() -> Result<(), Box<dyn Error>> {
    let arguments = Arguments::parse();
    let mut report = Report::begin(arguments.rounds);
    let is_wanted = |part| arguments.only.is_empty() || arguments.only.contains(&part);
    if is_wanted(Part::Datagrams) {
        report.datagrams = Some(datagrams::measure(arguments.rounds)?);
    }
    if is_wanted(Part::Kafka) {
        measure_kafka(&arguments, &mut report)?;
    }
    if is_wanted(Part::Loads) {
        report.loads = Some(loads::measure(&arguments.load, arguments.rounds)?);
    }
    arguments.output.publish(&report)?;
    Ok(())
}

fn measure_kafka(arguments: &Arguments, report: &mut Report) -> Result<(), Box<dyn Error>> {
    // The filter runs inside this program, not in the node's binary.
    if cfg!(debug_assertions) {
        eprintln!("skipped: the filter needs a release build of bench-stream");
    } else {
        report.filter_mrps = Some(filter::measure()?);
    }
    let lines = lines(arguments.records);
    // Each round has a topic of its own, so that nothing is in memory.
    let (fleet, broker) = Fleet::with_kafka("bench-stream", false, |fleet, broker| {
        std::fs::write(fleet.path("records"), &lines)
            .map_err(cluster_tests::RackError::io("write records"))?;
        let mut views = String::new();
        for round in 0..arguments.rounds {
            write(fleet, &broker.address, &format!("round{round}"))?;
            // A source that the consumers' node has read already would not cross the uplink again.
            write(fleet, &broker.address, &format!("round{round}.source"))?;
            for (index, (_, predicate)) in VIEWS.iter().enumerate() {
                views += &format!(
                    "[[kafka.view]]\ntopic = \"round{round}.{index}\"\nsource = \"round{round}.source\"\nwhere = '{predicate}'\n"
                );
            }
        }
        Ok(views)
    })?;
    let bar = Progress.bar("stream", arguments.rounds as u64);
    for round in 0..arguments.rounds {
        measure(&fleet, &broker, round, arguments.records, report)?;
        bar.inc(1);
    }
    bar.finish_and_clear();
    report.compare();
    Ok(())
}

/// Of a hundred records, one has the status 500, and nine have 400.
fn lines(records: usize) -> String {
    let line = |number: usize| {
        let status = match number % 100 {
            0 => 500,
            1..10 => 400,
            _ => 200,
        };
        let head = format!("{{\"status\": {status}, \"path\": \"/checkout/{number}\", \"padding\": \"");
        let padding = "x".repeat(RECORD.saturating_sub(head.len() + 2));
        format!("{head}{padding}\"}}\n")
    };
    (0..records).map(line).collect()
}

fn measure(
    fleet: &Fleet,
    broker: &Broker,
    round: usize,
    records: usize,
    report: &mut Report,
) -> Result<(), Box<dyn Error>> {
    let [near, far] = [1, 3].map(|node| format!("{}:9092", address(node)));
    let (direct, topic) = (&broker.address, format!("round{round}"));
    // They take turns in being the first.
    let mut ways = [("direct", direct, direct), ("SmartSwitch", &near, &far)];
    ways.rotate_left(round % 2);
    for (way, producers, consumers) in ways {
        report.delay(way, delay(fleet, producers, consumers, &format!("{topic}.{way}.delay"))?);
    }
    for (way, producers, consumers) in ways {
        let sample = |work: &dyn Fn() -> Result<(), Box<dyn Error>>, readers: usize| {
            let (spine, cpu) = (fleet.uplinks()[1].received, cpu_of(fleet));
            let begun = Instant::now();
            work()?;
            let records = (records * readers) as f64;
            Ok::<_, Box<dyn Error>>(Sample {
                mrps: records / 1e6 / begun.elapsed().as_secs_f64(),
                spine_bytes: fleet.uplinks()[1].received - spine,
                cpu_s_per_million: (cpu_of(fleet) - cpu) * 1e6 / records,
            })
        };
        let target = format!("{topic}.{way}");
        report.add("produce", way, sample(&|| Ok(write(fleet, producers, &target)?), 1)?);
        report.add("10 consumers", way, sample(&|| read(fleet, consumers, &topic, MANY), MANY)?);
        report.add("1 consumer", way, sample(&|| read(fleet, consumers, &target, 1), 1)?);
        if way == "SmartSwitch" {
            for (index, (name, _)) in VIEWS.iter().enumerate() {
                report.add(name, way, sample(&|| read(fleet, consumers, &format!("{topic}.{index}"), 1), 1)?);
            }
        }
    }
    Ok(())
}

/// Writes records at a steady rate, and reads them at the same time in another rack. Returns the median delay and the 99th percentile in
/// milliseconds.
fn delay(fleet: &Fleet, producers: &str, consumers: &str, topic: &str) -> Result<(f64, f64), Box<dyn Error>> {
    let write = |rate: usize, count: usize| {
        let mut producer = client_in(Some(fleet.namespace(1)), "latency.py")?;
        run(producer.args(["write", producers, topic, &rate.to_string(), &count.to_string()]), "")
    };
    write(1, 1)?;
    let mut consumer = client_in(Some(fleet.namespace(3)), "latency.py")?;
    consumer.args(["read", consumers, topic, &(RATE * SECONDS).to_string()]);
    let mut consumer = Process::start("latency", &fleet.path(""), &mut consumer)?;
    consumer.wait_line("ready", PATIENCE)?;
    write(RATE, RATE * SECONDS)?;
    consumer.wait_end(PATIENCE)?;
    let printed = consumer.output();
    let mut numbers = printed.split_whitespace().filter_map(|number| number.parse().ok());
    numbers.next().zip(numbers.next()).ok_or_else(|| format!("the consumer printed {printed}").into())
}

/// Seconds of processor time that both nodes have used.
fn cpu_of(fleet: &Fleet) -> f64 {
    [1, 3]
        .iter()
        .filter_map(|node| cpu_time::of(fleet.process_id(*node)))
        .map(|time| time.as_secs_f64())
        .sum()
}

/// Writes all records to a topic, from the broker's rack.
fn write(fleet: &Fleet, server: &str, topic: &str) -> Result<(), cluster_tests::RackError> {
    let file = fleet.path("records");
    let arguments = ["-b", server, "-P", "-t", topic, "-l", &file.to_string_lossy()];
    kcat(Some(fleet.namespace(1)), &arguments, "").map(drop)
}

/// Reads a topic with so many consumers at once, from another rack.
fn read(fleet: &Fleet, server: &str, topic: &str, consumers: usize) -> Result<(), Box<dyn Error>> {
    let start = |_| {
        let mut kcat = command(Some(fleet.namespace(3)), "kcat")?;
        kcat.args(["-q", "-b", server, "-C", "-e", "-t", topic]).stdout(Stdio::null()).stderr(Stdio::null());
        Ok(kcat.spawn()?)
    };
    let consumers = (0..consumers).map(start).collect::<Result<Vec<_>, Box<dyn Error>>>()?;
    for mut consumer in consumers {
        if !consumer.wait()?.success() {
            return Err(format!("kcat cannot read {topic} from {server}").into());
        }
    }
    Ok(())
}
